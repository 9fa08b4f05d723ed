// Asks before something is changed. The dialog element keeps the focus inside, and Escape closes it.

import { h, present, problem } from "./dom.js";

/** @typedef {import("./dom.js").Child} Child */

/**
 * Shows a form in a dialog. `work` runs when it is confirmed; if it fails, the dialog stays and shows why.
 * It can be confirmed only while `isReady` accepts the form. Resolves to whether the work was done.
 * @param {{title: string, action: string, danger?: boolean, content: Child[], isReady?: (form: FormData) => boolean, work: (form: FormData) => Promise<unknown>}} options
 * @returns {Promise<boolean>}
 */
export function ask({ title, action, danger = false, content, isReady = () => true, work }) {
    const outcome = h("div", {});
    const confirm = h("button", { type: "submit", class: danger ? "danger" : "primary" }, action);
    /** @type {HTMLFormElement} */
    const form = h(
        "form",
        {},
        h("h2", { id: "dialog-title" }, title),
        ...present(content),
        outcome,
        h("div", "buttons", h("button", { type: "button", click: () => dialog.close() }, "Cancel"), confirm),
    );
    /** @type {HTMLDialogElement} */
    const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
    let done = false;
    let isWorking = false;
    // Enter does not submit a form whose button is disabled.
    const update = () => (confirm.disabled = isWorking || !isReady(new FormData(form)));
    update();
    form.addEventListener("input", update);
    form.addEventListener("submit", async (event) => {
        event.preventDefault();
        isWorking = true;
        update();
        try {
            await work(new FormData(form));
            done = true;
            dialog.close();
        } catch (error) {
            outcome.replaceChildren(problem(error));
            isWorking = false;
            update();
        }
    });
    document.body.append(dialog);
    dialog.showModal();
    return new Promise((resolve) =>
        dialog.addEventListener("close", () => {
            dialog.remove();
            resolve(done);
        }),
    );
}

/**
 * A text field with its label.
 * @param {string} label
 * @param {import("./dom.js").Properties} properties
 */
export function field(label, properties) {
    return h(
        "label",
        "field",
        h("span", {}, label),
        h("input", { type: "text", autocomplete: "off", spellcheck: "false", ...properties }),
    );
}

/**
 * A short message at the bottom of the page, which screen readers announce.
 * @param {string} text
 */
export function notify(text) {
    const message = h("p", { class: "notice", role: "status" });
    document.body.append(message);
    // The element must exist before its text, or it is not announced.
    requestAnimationFrame(() => message.append(text));
    setTimeout(() => message.remove(), 6000);
}
