// Asks before something is changed. The dialog element keeps the focus inside, and Escape closes it, unless
// that would discard a typed value.

import { fromShown, shown } from "./bytes.js";
import { h, isSecondClick, present, problem } from "./dom.js";

/** @typedef {import("./dom.js").Child} Child */

/**
 * `action` names the button that confirms. The signal of `work` is aborted when the dialog closes.
 * @typedef {{title: string, action: string, danger?: boolean, content: Child[], isReady?: (form: FormData) => boolean,
 *     work: (form: FormData, closed: AbortSignal) => Promise<unknown>}} Question
 */

/** The work has changed nothing, because the dialog was out of date. The user decides again. */
export class Outdated extends Error {
    /**
     * @param {string} message
     * @param {{title?: string, action?: string, details?: Child}} [now] what the dialog shows from now on
     */
    constructor(message, now = {}) {
        super(message);
        this.now = now;
    }
}

/**
 * Shows a form in a dialog. `work` runs when it is confirmed; if it fails, the dialog stays and shows why.
 * It can be confirmed only while `isReady` accepts the form. Resolves to whether the work was done.
 * @param {Question} question
 * @param {AbortSignal} [obsolete] closes the dialog
 * @returns {Promise<boolean>}
 */
export function ask({ title, action, danger = false, content, isReady = () => true, work }, obsolete) {
    const id = `dialog-title-${document.querySelectorAll("dialog").length}`;
    const heading = h("h2", { id }, title);
    const [outcome, details] = [h("div", "part"), h("div", "part")];
    const confirm = h("button", { type: "submit", class: danger ? "danger" : "primary" }, action);
    confirm.addEventListener("click", (event) => isSecondClick(event) && event.preventDefault());
    /** @type {HTMLFormElement} */
    const form = h(
        "form",
        {},
        heading,
        ...present(content),
        outcome,
        details,
        h("div", "buttons", h("button", { type: "button", click: () => dialog.close() }, "Cancel"), confirm),
    );
    /** @type {HTMLDialogElement} */
    const dialog = h("dialog", { "aria-labelledby": id }, form);
    const closed = new AbortController();
    let done = false;
    let isWorking = false;
    // Enter does not submit a form whose button is disabled.
    const update = () => (confirm.disabled = isWorking || !isReady(new FormData(form)));
    update();
    form.addEventListener("input", update);
    // A key that is held down must not confirm a second time.
    form.addEventListener("keydown", (event) => {
        if (event.repeat && event.key === "Enter" && !(event.target instanceof HTMLTextAreaElement)) {
            event.preventDefault();
        }
    });
    form.addEventListener("submit", async (event) => {
        event.preventDefault();
        isWorking = true;
        update();
        try {
            await work(new FormData(form), closed.signal);
            done = true;
            dialog.close();
        } catch (error) {
            outcome.replaceChildren(problem(error));
            if (error instanceof Outdated) {
                heading.textContent = error.now.title ?? title;
                confirm.textContent = error.now.action ?? action;
                details.replaceChildren(...present([error.now.details]));
            }
            isWorking = false;
            update();
        }
    });
    handleEscape(dialog, closed.signal);
    obsolete?.addEventListener("abort", () => dialog.close());
    document.body.append(dialog);
    dialog.showModal();
    return new Promise((resolve) =>
        dialog.addEventListener("close", () => {
            dialog.remove();
            closed.abort();
            resolve(done);
        }),
    );
}

/**
 * Lets Escape close the topmost dialog, or ask for confirmation if it has a value that the user has typed.
 * @param {HTMLDialogElement} dialog
 * @param {AbortSignal} closed
 */
function handleEscape(dialog, closed) {
    const close = async () => dialog.close();
    /** @param {Event} event */
    const leave = (event) => {
        event.preventDefault();
        if (hasTypedValue(dialog)) {
            const content = [h("p", {}, "The value that you have typed is not saved.")];
            ask(
                { title: "Discard your text?", action: "Discard", danger: true, content, work: close },
                closed,
            );
        } else {
            close();
        }
    };
    // A phone's Back gesture causes this event.
    dialog.addEventListener("cancel", (event) => event.cancelable && leave(event));
    // The browser's own handling of repeated Escapes cannot be prevented, and may close several dialogs at once.
    /** @param {KeyboardEvent} event */
    const press = (event) => {
        const isOnTop = Array.from(document.querySelectorAll("dialog[open]")).at(-1) === dialog;
        if (event.key === "Escape" && !event.isComposing && isOnTop) {
            leave(event);
        }
    };
    document.addEventListener("keydown", press, { signal: closed });
}

/** @param {ParentNode} root */
function hasTypedValue(root) {
    return Array.from(root.querySelectorAll("textarea")).some(
        ({ value, defaultValue }) => value !== defaultValue,
    );
}

export function hasDialog() {
    return document.querySelector("dialog[open]") !== null;
}

/** Closes the dialogs of a view that is left, unless that would discard a value that the user has typed. */
export function closeDialogs() {
    if (!hasTypedValue(document)) {
        document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
    }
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
 * A field for a key or a prefix. It shows and reads the escapes of names.
 * @param {string} label
 * @param {Uint8Array} bytes
 * @param {import("./dom.js").Properties} properties
 */
export function bytesField(label, bytes, properties) {
    const element = field(label, { ...properties, value: shown(bytes) });
    const read = () => fromShown(/** @type {HTMLInputElement} */ (element.control).value);
    return { element, read };
}

/**
 * A message at the bottom of the page, which screen readers announce. The caller removes it.
 * @param {(Node | string)[]} content
 */
export function notice(...content) {
    const message = h("p", { class: "notice", role: "status" });
    document.querySelector(".notices")?.append(message);
    // The element must exist before its text, or it is not announced.
    requestAnimationFrame(() => message.append(...content));
    return message;
}

/**
 * Shows a message for a few seconds, or until the user dismisses it.
 * @param {string} text
 */
export function notify(text, { stays = false } = {}) {
    if (stays) {
        /** @type {HTMLElement} */
        const message = notice(
            text,
            h("button", { type: "button", click: () => message.remove() }, "Dismiss"),
        );
    } else {
        const message = notice(text);
        setTimeout(() => message.remove(), 6000);
    }
}
