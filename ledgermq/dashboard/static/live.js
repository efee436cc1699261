// Keeps the open page up to date: the server sends its content again whenever it has changed.

const main = document.getElementById("main");
const state = document.getElementById("live");
let source = null;
let waiting = null; // content that came while a dialog was open

export function keepCurrent() {
  document.cookie = `zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; path=/; max-age=31536000; samesite=lax`;
  connect();
  // A browser opens few connections to one server, so pages in the background have none.
  document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()));
  addEventListener("pageshow", (event) => event.persisted && connect());
  addEventListener("pagehide", disconnect);
  main.addEventListener("close", () => waiting && show(waiting), true);
  main.addEventListener("input", chosen);
  main.addEventListener("submit", (event) => event.target.matches(".search") && event.preventDefault());
  // The user may have typed before this script arrived.
  for (const form of main.querySelectorAll(".search")) {
    const served = form.cloneNode(true);
    served.reset();
    if (queryOf(form) !== queryOf(served)) chosen({ target: form });
  }
}

// Asks for the content at once, and waits until it has come, but not for long.
export function refresh() {
  connect();
  return new Promise((resolve) => {
    source.addEventListener("message", resolve, { once: true });
    setTimeout(resolve, 2000);
  });
}

function connect() {
  disconnect();
  source = new EventSource(location.href);
  source.onmessage = (event) => show(event.data);
  source.onopen = () => tell("live");
  source.onerror = () => {
    tell("lost");
    // Closed for good: the user must log in again.
    if (source.readyState === EventSource.CLOSED) location.reload();
  };
}

function disconnect() {
  source?.close();
  source = null;
}

function tell(what) {
  state.className = what === "live" ? "live on" : "live off";
  state.textContent = state.dataset[what];
}

function show(html) {
  waiting = document.querySelector("dialog[open]") ? html : null;
  if (waiting) return;
  const wanted = document.createElement("main");
  wanted.innerHTML = html;
  adapt(main, wanted);
  document.title = main.querySelector("[data-title]").dataset.title;
  main.dispatchEvent(new Event("changed"));
}

// Changes `old` until it equals `wanted`. Elements that stay keep focus, selection and what was typed.
function adapt(old, wanted) {
  const children = [...wanted.childNodes];
  while (old.childNodes.length > children.length) old.lastChild.remove();
  children.forEach((child, i) => {
    const present = old.childNodes[i];
    if (!present) old.append(child);
    else if (present.isEqualNode(child)) return;
    else if (present.nodeName !== child.nodeName) present.replaceWith(child);
    else if (present.nodeType !== Node.ELEMENT_NODE) present.data = child.data;
    else {
      for (const { name } of [...present.attributes]) if (!child.hasAttribute(name)) present.removeAttribute(name);
      for (const { name, value } of child.attributes) if (present.getAttribute(name) !== value) present.setAttribute(name, value);
      adapt(present, child);
    }
  });
}

// What is typed into a search belongs to the address of the page.
let timer = 0;
function chosen(event) {
  const form = event.target.closest(".search");
  if (!form) return;
  clearTimeout(timer);
  timer = setTimeout(() => {
    history.replaceState(null, "", `${location.pathname}?${queryOf(form)}`);
    connect();
  }, 150);
}

function queryOf(form) {
  return new URLSearchParams([...new FormData(form)].filter(([, value]) => value)).toString();
}
