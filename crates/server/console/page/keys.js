// The keys below a prefix, and a chosen key beside them.

import { isDenied } from "./api.js";
import { equal, fromText, parent, toText } from "./bytes.js";
import { CHANGED, create, removePrefix } from "./changes.js";
import { bytesField } from "./dialog.js";
import { h, name } from "./dom.js";
import { showKey } from "./key.js";
import { permitted } from "./permitted.js";
import { ifPermitted, offer, offerToRoot, offerToWriter, prefixSpan } from "./rights.js";
import { link } from "./route.js";
import { markChosen, tree } from "./tree.js";
import { fillWhenAvailable } from "./view.js";

/** @typedef {import("./tree.js").Address} Address */
/** @typedef {import("./route.js").Parameters} Parameters */
/** @typedef {import("./tree.js").Listing} Listing */

const NONE = new Uint8Array();
const SLASH = fromText("/");

/**
 * @param {HTMLElement} root
 * @param {Parameters} parameters
 * @param {AbortSignal} signal
 */
export function keys(root, parameters, signal) {
    // The list replaces the link or field that led here, and with it the place of the keyboard.
    const last = document.activeElement;
    const focus = last?.matches("[name=sort]") ? "[name=sort]" : last?.closest(".tree") ? ".tree a" : "";
    const list = h("section", { class: "list", "aria-label": "Keys" });
    const detail = h("section", { class: "detail", "aria-label": "Key" });
    const columns = h("div", "columns", list, detail);
    root.replaceChildren(columns);
    const shown = listing(parameters);
    let leaving = new AbortController();
    signal.addEventListener("abort", () => leaving.abort());
    let scrolled = 0;

    /** Shows another key without loading the list again. Returns false if the list is another one, too.
     * @param {Parameters} next */
    const update = (next) => {
        if (address(shown) !== address(listing(next))) {
            return false;
        }
        const key = next.get("key");
        leaving.abort();
        leaving = new AbortController();
        // On a phone, the key takes the place of the list, which is then found again where it was.
        const wasListed = list.checkVisibility();
        scrolled = wasListed ? window.scrollY : scrolled;
        columns.classList.toggle("chosen", key !== undefined);
        if (wasListed !== list.checkVisibility()) {
            window.scrollTo(0, wasListed ? 0 : scrolled);
        }
        // Beside a long list, the key begins where the list is read.
        detail.style.marginTop = `${Math.max(0, window.scrollY + 20 - columns.offsetTop)}px`;
        markChosen(list);
        if (key) {
            const content = h("div", "part");
            detail.replaceChildren(
                h("a", { class: "back", href: address(shown) }, "‹ ", name(shown.prefix)),
                content,
            );
            showKey(content, key, leaving.signal);
        } else {
            detail.replaceChildren(h("p", "quiet empty", "Choose a key to see its value and history."));
        }
        return true;
    };
    showList(list, shown, signal).then(() => {
        if (focus && document.activeElement === document.body) {
            /** @type {HTMLElement | null} */ (list.querySelector(focus))?.focus();
        }
    });
    update(parameters);
    return update;
}

/**
 * @param {Parameters} parameters
 * @returns {Listing}
 */
function listing(parameters) {
    const by = parameters.get("by");
    const separator = by?.length ? by : SLASH;
    const prefix = parameters.get("in") ?? parent(parameters.get("key") ?? NONE, separator);
    return { prefix, separator, largestFirst: toText(parameters.get("sort") ?? NONE) === "size" };
}

/**
 * @param {Listing} listing
 * @param {Uint8Array} [key]
 */
function address({ prefix, separator, largestFirst }, key) {
    const by = equal(separator, SLASH) ? null : separator;
    return link("keys", { in: prefix, by, sort: largestFirst ? fromText("size") : null, key });
}

/**
 * @param {HTMLElement} root
 * @param {Listing} listing
 * @param {AbortSignal} signal
 */
function showList(root, listing, signal) {
    const { prefix, separator } = listing;
    /** @param {Partial<Listing>} other @param {Uint8Array} [key] */
    const to = (other, key) => address({ ...listing, ...other }, key);
    const content = h("div", "part", h("p", "quiet", "Reading…"));
    const extent = { rows: 0 };
    let reading = new AbortController();
    const load = () => {
        // The response to an earlier read must not replace this one.
        reading.abort();
        reading = new AbortController();
        const open = AbortSignal.any([signal, reading.signal]);
        return fillWhenAvailable(content, open, () =>
            tree(listing, extent, to, open).catch(async (error) => {
                return (isDenied(error) && (await permitted(prefix, to, open))) || Promise.reject(error);
            }),
        );
    };
    const prefixField = bytesField("Prefix", prefix, { name: "in", placeholder: "all keys" });
    const separatorField = bytesField("Separator", separator, { name: "by", size: 2, required: true });
    const search = h(
        "form",
        { class: "row search", role: "search" },
        prefixField.element,
        separatorField.element,
        h("button", { type: "submit" }, "Open"),
    );
    search.addEventListener("submit", (event) => {
        event.preventDefault();
        const next = to({ prefix: prefixField.read(), separator: separatorField.read() });
        if (next === to({})) {
            load();
        } else {
            location.hash = next;
        }
    });
    root.replaceChildren(
        h("div", "row title", h("h1", {}, "Keys"), actions(prefix, to)),
        search,
        steps(prefix, separator, to),
        content,
    );
    document.addEventListener(CHANGED, load, { signal });
    return load();
}

/**
 * @param {Uint8Array} prefix
 * @param {Address} address
 */
function actions(prefix, address) {
    const keys = prefixSpan(prefix);
    /** @param {string} text @param {string} href */
    const button = (text, href) => h("a", { class: "button", href }, text);
    /** @param {import("./rights.js").Rights} rights */
    const mayRead = (rights) => rights.covers("READ", keys);
    const createHere = async () => {
        const key = await create(prefix);
        if (key) {
            location.hash = address({}, key);
        }
    };
    return h(
        "div",
        "buttons",
        ifPermitted(mayRead, button("Watch", link("watch", { in: prefix }))),
        ifPermitted(mayRead, button("History size", link("space", { in: prefix }))),
        offer(
            (rights) => rights.isRoot || rights.within("WRITE", keys).length > 0,
            h("button", { type: "button", click: createHere }, "New key"),
        ),
        prefix.length > 0 && offerToRoot(button("Limit", link("quotas", { for: prefix }))),
        offerToWriter(
            keys,
            h("button", { type: "button", class: "danger", click: () => removePrefix(prefix) }, "Delete all"),
        ),
    );
}

/**
 * The way from the root to a prefix.
 * @param {Uint8Array} prefix
 * @param {Uint8Array} separator
 * @param {(other: Partial<Listing>) => string} address
 */
function steps(prefix, separator, address) {
    const items = [h("a", { href: address({ prefix: NONE }) }, "all keys")];
    let start = 0;
    for (let end = 1; end <= prefix.length; end++) {
        // Separators at the beginning belong to the first step, as in /registry/.
        const isStep =
            end === prefix.length ||
            (end - start > separator.length &&
                equal(prefix.subarray(end - separator.length, end), separator));
        if (isStep) {
            items.push(
                h(
                    "a",
                    { href: address({ prefix: prefix.slice(0, end) }) },
                    name(prefix.subarray(start, end)),
                ),
            );
            start = end;
        }
    }
    items.at(-1)?.setAttribute("aria-current", "page");
    return h(
        "nav",
        { class: "steps", "aria-label": "Prefix" },
        h("ol", {}, ...items.map((item) => h("li", {}, item))),
    );
}
