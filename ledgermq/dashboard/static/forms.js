// Opens the dialogs of actions, sends their forms, and shows what the server answers.

export function sendForms() {
  document.addEventListener("click", (event) => {
    const button = event.target.closest("button");
    if (button?.matches(".open")) {
      button.nextElementSibling.querySelector(".problem").hidden = true;
      button.nextElementSibling.showModal();
    }
    if (button?.matches(".cancel")) button.closest("dialog").close();
  });
  document.addEventListener("submit", (event) => {
    if (!event.target.closest(".action")) return;
    event.preventDefault();
    send(event.target);
  });
}

async function send(form) {
  const dialog = form.closest("dialog");
  const buttons = form.querySelectorAll("button");
  const focused = document.activeElement;
  buttons.forEach((button) => (button.disabled = true));
  try {
    const answer = await fetch(form.action, { method: "POST", body: new URLSearchParams(new FormData(form)) });
    const isJson = answer.headers.get("Content-Type")?.includes("json");
    const told = isJson ? await answer.json() : { problem: await answer.text() };
    if (!answer.ok) throw new Error([told.problem, told.next_step].filter(Boolean).join(". "));
    dialog?.close();
    form.reset();
    if (told.to) location.assign(told.to);
    else toast(told.text);
  } catch (error) {
    if (dialog) explain(dialog, error.message);
    else toast(error.message);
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

function toast(text) {
  const shown = document.createElement("p");
  shown.textContent = text;
  document.getElementById("toasts").append(shown);
  setTimeout(() => shown.remove(), 6000);
}
