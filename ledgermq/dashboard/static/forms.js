// Opens the dialogs of actions, sends their forms, and shows what the server answers.

import { refresh } from "./live.js";

export function sendForms() {
  document.addEventListener("click", (event) => {
    const button = event.target.closest("button");
    // The second click of a double click may hit the button that has replaced the first one.
    if (event.detail > 1 && button?.closest(".action")) return event.preventDefault();
    if (button?.matches(".open")) open(button.nextElementSibling);
    if (button?.matches(".cancel")) button.closest("dialog").close();
    if (button?.matches(".dismiss")) button.parentElement.remove();
  });
  document.addEventListener("input", (event) => {
    const form = event.target.closest("dialog form");
    if (form) preview(form, 200);
  });
  document.addEventListener("submit", (event) => {
    if (!event.target.closest(".action")) return;
    event.preventDefault();
    send(event.target);
  });
}

function open(dialog) {
  const form = dialog.querySelector("form");
  form.reset();
  dialog.querySelector(".problem").hidden = true;
  dialog.showModal();
  preview(form, 0);
}

// The greatest losses that a dialog has shown, and their basis. The server counts again, and compares.
const shownLosses = new WeakMap();

function showPreview(form, { texts, losses = {}, basis = "" }) {
  const shown = shownLosses.get(form)?.shown ?? {};
  for (const [key, count] of Object.entries(losses)) shown[key] = Math.max(shown[key] ?? 0, count);
  shownLosses.set(form, { shown, basis });
  form.querySelector(".preview").replaceChildren(...texts.map((text) => element("li", text)));
}

// A form that edits settings sends only the fields that the user has changed.
function valuesOf(form) {
  const values = new URLSearchParams(new FormData(form));
  for (const field of "edits" in form.dataset ? form.querySelectorAll("input:not([type=hidden]), select") : []) {
    const isSame = field.options ? field.selectedOptions[0]?.defaultSelected : field.value === field.defaultValue;
    if (isSame) values.delete(field.name);
  }
  const { shown, basis } = shownLosses.get(form) ?? {};
  if (shown) values.set("shown", JSON.stringify(shown));
  if (basis) values.set("basis", basis);
  return values;
}

async function post(path, form) {
  const answer = await fetch(path, { method: "POST", body: valuesOf(form) }).catch(() => {
    throw new Error(document.getElementById("toasts").dataset.unreachable);
  });
  // The login has ended.
  if (answer.redirected) return { to: answer.url };
  const isJson = answer.headers.get("Content-Type")?.includes("json");
  const told = isJson ? await answer.json() : { problem: await answer.text() };
  if (!answer.ok && told.texts) showPreview(form, told);
  if (!answer.ok) throw new Error([told.problem, told.next_step].filter(Boolean).join(". "));
  return told;
}

// Shows what the action would do. Its button waits for that, but not for a preview that fails.
let previews = 0;
async function preview(form, delayMs) {
  const list = form.querySelector(".preview");
  if (!list) return;
  const [number, button] = [++previews, form.querySelector(".buttons > :last-child")];
  shownLosses.delete(form);
  button.disabled = true;
  if (!delayMs) showPreview(form, { texts: [list.dataset.waiting] });
  await new Promise((resolve) => setTimeout(resolve, delayMs));
  if (number !== previews) return;
  const told = await post(`/preview${form.getAttribute("action")}`, form).catch((error) => ({ texts: [error.message] }));
  if (told.to) return location.assign(told.to);
  if (number !== previews) return;
  showPreview(form, told);
  button.disabled = false;
}

async function send(form) {
  const dialog = form.closest("dialog");
  const buttons = form.querySelectorAll("button");
  const focused = document.activeElement;
  buttons.forEach((button) => (button.disabled = true));
  try {
    const told = await post(form.getAttribute("action"), form);
    // The next dialog must show the new values.
    if (dialog && !told.to) await refresh();
    dialog?.close();
    if (told.to) location.assign(told.to);
    else toast(told.text);
  } catch (error) {
    if (dialog) explain(dialog, error.message);
    else toast(error.message, true);
  } finally {
    buttons.forEach((button) => (button.disabled = false));
    // A disabled button loses the focus.
    if (document.activeElement === document.body) focused.focus({ preventScroll: true });
  }
}

function explain(dialog, text) {
  const problem = dialog.querySelector(".problem");
  problem.textContent = text;
  problem.hidden = false;
}

function element(name, text) {
  return Object.assign(document.createElement(name), { textContent: text });
}

// An error stays until the user closes it, or until the next action has ended.
function toast(text, isError = false) {
  const [toasts, shown] = [document.getElementById("toasts"), element("p", text)];
  toasts.querySelector(".bad")?.remove();
  toasts.append(shown);
  if (!isError) return void setTimeout(() => shown.remove(), 6000);
  Object.assign(shown, { className: "bad", role: "alert" });
  shown.append(Object.assign(element("button", toasts.dataset.close), { className: "dismiss" }));
}
