// Shows a value as text, indented JSON, a tree of fields or bytes, or how it differs from another value.

import { equal, hex, shownLine, toPlainText, toText } from "./bytes.js";
import { diff } from "./diff.js";
import { h } from "./dom.js";
import { indented } from "./json.js";
import { encryption, kubernetes } from "./kubernetes.js";
import { size } from "./units.js";

/** How many characters are shown at first. A browser needs long to lay out a megabyte. */
const FIRST = 20_000;

/** Each value on the page needs its own group of radio buttons. */
let groups = 0;

/**
 * The forms in which a value can be shown; the best one comes first.
 * @param {Uint8Array} value
 * @returns {Record<string, () => string>}
 */
function forms(value) {
    const text = toPlainText(value);
    const withControls = text === null ? toText(value) : null;
    const json = text === null ? null : indented(text);
    const object = kubernetes(value);
    return {
        ...(object && { Fields: object.tree }),
        ...(json !== null && { JSON: () => json }),
        ...(text !== null && { Text: () => text }),
        Hex: () => dump(value),
        ...(withControls !== null &&
            !object && { Escaped: () => withControls.split("\n").map(shownLine).join("\n") }),
    };
}

/**
 * The value as text whose lines can be compared. Returns null for binary values.
 * @param {Uint8Array} value
 */
function readable(value) {
    const text = toPlainText(value);
    return kubernetes(value)?.tree() ?? (text === null ? null : (indented(text) ?? text));
}

/** @param {Uint8Array} value */
export function showValue(value) {
    if (value.length === 0) {
        return h("p", "quiet", "The value is empty.");
    }
    const known = forms(value);
    const names = Object.keys(known);
    const text = h("pre", { class: "value", tabindex: 0, "aria-label": "Value" });
    const more = h("button", { type: "button" }, "Show all");
    let whole = "";
    /** @param {string} name */
    const choose = (name) => {
        whole = known[name]();
        // Right-to-left text is laid out as such, line by line; a dump or a tree is not.
        text.dir = name === "Hex" || name === "Fields" ? "ltr" : "auto";
        text.classList.toggle("dump", name === "Hex");
        text.textContent = whole.slice(0, FIRST);
        more.hidden = whole.length <= FIRST;
    };
    more.addEventListener("click", () => {
        text.textContent = whole;
        more.hidden = true;
        text.focus();
    });
    choose(names[0]);
    const group = `form-${groups++}`;
    const choices = names.map((name, number) =>
        h(
            "label",
            {},
            h("input", { type: "radio", name: group, checked: number === 0, change: () => choose(name) }),
            name,
        ),
    );
    const object = kubernetes(value);
    const key = encryption(value);
    return h(
        "div",
        {},
        key !== null && h("p", "object", "Kubernetes has encrypted this value with ", h("bdi", {}, key), "."),
        object &&
            h(
                "p",
                "object",
                h("b", {}, object.kind),
                ` ${object.version} `,
                h("bdi", {}, object.name),
                `, ${size(object.size)}`,
            ),
        names.length > 1 && h("fieldset", "choice", h("legend", "hidden", "Show the value as"), ...choices),
        text,
        more,
    );
}

/**
 * The lines that a change has touched, and a button that shows the whole value from before or after it.
 * @param {Uint8Array} before
 * @param {Uint8Array} after
 * @param {"before" | "after"} whole
 */
export function showDifference(before, after, whole) {
    const value = whole === "before" ? before : after;
    const [old, now] = [before, after].map(readable);
    if (old === null || now === null) {
        return showValue(value);
    }
    const showWhole = () => {
        const shown = showValue(value);
        button.replaceWith(shown);
        shown.querySelector("pre")?.focus();
    };
    const label = whole === "before" ? "Show the stored value" : "Show the whole value";
    const button = h("button", { type: "button", click: showWhole }, label);
    if (old === now) {
        const text = equal(before, after)
            ? "The value is the same as before."
            : "Only the formatting has changed.";
        return h("div", "part", h("p", "quiet", text), button);
    }
    const names = { "+": "added", "-": "removed", " ": "same", "…": "gap" };
    const lines = diff(old, now).map(({ mark, text }) =>
        h(
            "div",
            { class: names[mark] },
            h("span", "sign", mark),
            h("bdi", {}, mark === " " ? text : shownLine(text)),
        ),
    );
    const changed = h(
        "div",
        { class: "diff", tabindex: 0, role: "group", "aria-label": "Changed lines" },
        ...lines,
    );
    return h("div", "part", changed, button);
}

/**
 * Lines of 16 bytes, in hexadecimal and as characters.
 * @param {Uint8Array} bytes
 */
function dump(bytes) {
    const lines = [];
    for (let at = 0; at < bytes.length; at += 16) {
        const row = Array.from(bytes.subarray(at, at + 16));
        const codes = row.map(hex).join(" ").padEnd(47);
        const characters = row
            .map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "·"))
            .join("");
        lines.push(`${at.toString(16).padStart(6, "0")}  ${codes}  ${characters}`);
    }
    return lines.join("\n");
}
