// Makes elements. Text from users only ever becomes text nodes and attributes.

import { shown } from "./bytes.js";

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: Event) => unknown)>} Properties */

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Properties | string} [properties] attributes, and listeners by the name of their event; or a class
 * @param {Child[]} children
 */
export function h(tag, properties = {}, ...children) {
    const element = document.createElement(tag);
    fill(element, properties, children);
    return element;
}

/**
 * @template {keyof SVGElementTagNameMap} T
 * @param {T} tag
 * @param {Properties} [properties]
 * @param {Child[]} children
 */
export function svg(tag, properties = {}, ...children) {
    const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
    fill(element, properties, children);
    return element;
}

/**
 * @param {Element} element
 * @param {Properties | string} properties
 * @param {Child[]} children
 */
function fill(element, properties, children) {
    if (typeof properties === "string") {
        properties = { class: properties };
    }
    for (const [name, value] of Object.entries(properties)) {
        if (typeof value === "function") {
            element.addEventListener(name, value);
        } else if (value !== false && value !== null && value !== undefined) {
            element.setAttribute(name, value === true ? "" : String(value));
        }
    }
    element.append(...present(children));
}

/** @param {Child[]} children */
export function present(children) {
    return /** @type {(Node | string)[]} */ (
        children.filter((child) => child !== null && child !== undefined && child !== false)
    );
}

/**
 * Replaces the content of an element. The keyboard's focus moves to the same link or button in the new content.
 * @param {Element} place
 * @param {Child[]} children
 */
export function redraw(place, children) {
    /** @param {Element} element */
    const identity = (element) => element.getAttribute("href") ?? element.ariaLabel ?? element.textContent;
    const focused = document.activeElement;
    const hadFocus = focused?.matches("a, button") && place.contains(focused);
    place.replaceChildren(...present(children));
    if (focused && hadFocus) {
        const candidates = /** @type {HTMLElement[]} */ (
            Array.from(place.querySelectorAll(focused.localName))
        );
        const successor = candidates.find((element) => identity(element) === identity(focused));
        // An element that needs a right is hidden until a promise has settled.
        queueMicrotask(() => successor?.focus({ preventScroll: true }));
    }
}

/**
 * A key, a prefix or other bytes in one line. Its direction cannot change that of the text around it. Of a very
 * long one, the start and the end are shown. The empty prefix is that of all keys.
 * @param {Uint8Array} bytes
 */
export function name(bytes) {
    const text = bytes.length === 0 ? "all keys" : shown(bytes);
    return h("bdi", "name", text.length <= 500 ? text : `${text.slice(0, 300)} … ${text.slice(-100)}`);
}

/**
 * @param {string[]} heads the names of the columns; those that begin with a # have numbers
 * @param {Element[]} rows
 * @param {string} label
 */
export function table(heads, rows, label) {
    const titles = heads.map((head) =>
        h("th", { scope: "col", class: head.startsWith("#") && "number" }, head.replace(/^#/, "")),
    );
    for (const cell of rows.flatMap((row) => Array.from(row.children))) {
        // On a phone, where each row is a paragraph, the names stand before the cells.
        cell.setAttribute(
            "data-head",
            titles[/** @type {HTMLTableCellElement} */ (cell).cellIndex]?.textContent ?? "",
        );
    }
    return h(
        "div",
        "scroll",
        h(
            "table",
            { class: "stack", "aria-label": label },
            h("thead", {}, h("tr", {}, ...titles)),
            h("tbody", {}, ...rows),
        ),
    );
}

/**
 * The text of an error, as the member wrote it.
 * @param {unknown} error
 */
export function problem(error) {
    return h("p", { class: "problem", role: "alert" }, messageOf(error));
}

/** @param {unknown} error */
export function messageOf(error) {
    return error instanceof Error ? error.message : String(error);
}

/**
 * Whether a click is the second of a double click. It would act on what the first click has only just shown.
 * @param {Event} event
 */
export function isSecondClick(event) {
    return event instanceof MouseEvent && event.detail > 1;
}

/**
 * A part of a whole, as a bar.
 * @param {number} part
 * @param {number} whole
 * @param {string} [kind] a further class
 */
export function bar(part, whole, kind = "") {
    const share = whole > 0 ? Math.min(1, part / whole) : 0;
    const bar = h("span", { class: `bar ${kind}`, "aria-hidden": "true" }, h("span"));
    /** @type {HTMLElement} */ (bar.firstChild).style.width = `${share * 100}%`;
    return bar;
}

/**
 * How much of a limit is used.
 * @param {number} used
 * @param {number} limit
 */
export function gauge(used, limit) {
    return bar(used, limit, used >= 0.9 * limit ? "full" : "");
}
