// Keys and buttons for pages, search, colours and language.

export function listenToKeys() {
  const help = document.getElementById("help");
  const theme = document.getElementById("theme");
  if (!help) return;
  const actions = {
    "/": () => document.querySelector("input[type=search]")?.focus(),
    "?": () => help.showModal(),
    t: () => theme.click(),
  };
  document.addEventListener("keydown", (event) => {
    const isTyping = event.target.matches("input, textarea, select");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
    const page = document.querySelector(`nav a[data-key="${CSS.escape(event.key)}"]`);
    const act = page ? () => page.click() : actions[event.key];
    if (!act) return;
    event.preventDefault();
    act();
  });
  document.getElementById("keys").addEventListener("click", actions["?"]);
  theme.addEventListener("click", () => {
    const root = document.documentElement;
    const isDark = getComputedStyle(root).colorScheme === "dark"
      || (!root.dataset.theme && matchMedia("(prefers-color-scheme: dark)").matches);
    root.dataset.theme = isDark ? "light" : "dark";
    remember(`theme=${root.dataset.theme}`);
  });
  for (const button of document.querySelectorAll("[data-cookie]")) {
    button.addEventListener("click", () => {
      remember(button.dataset.cookie);
      location.reload();
    });
  }
}

function remember(choice) {
  document.cookie = `${choice}; path=/; max-age=31536000; samesite=strict`;
}
