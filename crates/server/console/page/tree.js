// The prefixes and keys below one prefix, with their number and size.

import { call } from "./api.js";
import { equal, fromBase64, startsWith, toBase64 } from "./bytes.js";
import { bar, h, isSecondClick, name } from "./dom.js";
import { parse } from "./route.js";
import { count, plural, size } from "./units.js";
import { fill } from "./view.js";

/** @typedef {{prefix: Uint8Array, keys: number, bytes: number, isKey: boolean}} Usage */

/** How many prefixes and keys are loaded at once. */
const PAGE = 500;

/**
 * What a list shows, and in which order.
 * @typedef {{prefix: Uint8Array, separator: Uint8Array, largestFirst: boolean}} Listing
 */

/**
 * Returns the address of another list, or of a key beside a list.
 * @typedef {(other: Partial<Listing>, key?: Uint8Array) => string} Address
 */

/** @param {any} usage @returns {Usage} */
function usage(usage) {
    return {
        prefix: fromBase64(usage?.prefix),
        keys: Number(usage?.keys ?? 0),
        bytes: Number(usage?.bytes ?? 0),
        isKey: usage?.is_key ?? false,
    };
}

/**
 * @param {Listing} listing
 * @param {{rows: number}} extent how many rows the user has loaded; a list that is read again keeps its length
 * @param {Address} address
 * @param {AbortSignal} signal
 */
export async function tree({ prefix, separator, largestFirst }, extent, address, signal) {
    /** @type {Usage[]} */
    const loaded = [];
    let next = "";
    let total = usage(null);
    const read = async () => {
        const request = {
            prefix: toBase64(prefix),
            separator: toBase64(separator),
            limit: PAGE,
            from: next,
            largest_first: largestFirst,
        };
        const answer = await call("/etcdrs/v1/usage", request, signal);
        next = answer.next ?? "";
        total = usage(answer.total);
        loaded.push(...(answer.children ?? []).map(usage));
    };
    do {
        await read();
    } while (next && loaded.length < extent.rows);

    const body = h("tbody", {});
    /** @param {Event} event */
    const sort = ({ target }) => {
        location.hash = address({ largestFirst: /** @type {HTMLSelectElement} */ (target).value === "size" });
    };
    const order = h(
        "select",
        { name: "sort", change: sort },
        h("option", { value: "name" }, "by name"),
        h("option", { value: "size", selected: largestFirst }, "largest first"),
    );
    let isReading = false;
    /** @param {Event} event */
    const loadMore = async (event) => {
        if (isReading || isSecondClick(event)) {
            return;
        }
        isReading = true;
        await fill(rest, signal, async () => {
            await read();
            extent.rows = loaded.length;
            draw();
            return null;
        });
        isReading = false;
    };
    const more = h("button", { type: "button", click: loadMore }, "Load more");
    const rest = h("span", { role: "status" });
    const draw = () => {
        body.replaceChildren(...loaded.map((child) => row(child, total, prefix, address)));
        markChosen(body);
        more.hidden = next === "";
        const isAll = loaded.reduce((keys, child) => keys + child.keys, 0) >= total.keys;
        const which = largestFirst ? `${count(loaded.length)} largest` : `first ${count(loaded.length)}`;
        rest.textContent = isAll ? "" : `The ${which} are shown.`;
    };
    draw();
    if (loaded.length === 0) {
        return h(
            "p",
            "quiet",
            prefix.length === 0 ? "There are no keys." : "No key begins with this prefix.",
        );
    }
    return [
        h(
            "div",
            "row title",
            h("span", {}, `${plural(total.keys, "key")}, ${size(total.bytes)}`),
            h("label", {}, "Sort ", order),
        ),
        h(
            "div",
            "scroll",
            h(
                "table",
                { class: "tree", "aria-label": "Prefixes and keys" },
                h(
                    "thead",
                    {},
                    h(
                        "tr",
                        {},
                        h("th", { scope: "col" }, "Name"),
                        h("th", { scope: "col", class: "number" }, "Keys"),
                        h("th", { scope: "col", class: "number" }, "Size"),
                        h("th", "share", h("span", "hidden", "Share")),
                    ),
                ),
                body,
            ),
        ),
        h("p", "row", more, rest),
    ];
}

/**
 * @param {Usage} child
 * @param {Usage} total
 * @param {Uint8Array} prefix
 * @param {Address} address
 */
function row(child, total, prefix, address) {
    const href = child.isKey ? address({}, child.prefix) : address({ prefix: child.prefix });
    const rest =
        startsWith(child.prefix, prefix) && child.prefix.length > prefix.length
            ? child.prefix.subarray(prefix.length)
            : child.prefix;
    return h(
        "tr",
        {},
        h("th", { scope: "row" }, h("a", { href, class: child.isKey ? "key" : "prefix" }, name(rest))),
        h("td", "number", child.isKey ? "" : count(child.keys)),
        h("td", "number", size(child.bytes)),
        h("td", "share", bar(child.bytes, total.bytes)),
    );
}

/**
 * Marks the link to the key in the address.
 * @param {Element} root
 */
export function markChosen(root) {
    const chosen = parse(location.hash).parameters.get("key");
    for (const anchor of root.querySelectorAll("a.key")) {
        const key = parse(anchor.getAttribute("href") ?? "").parameters.get("key");
        if (key && chosen && equal(key, chosen)) {
            anchor.setAttribute("aria-current", "true");
        } else {
            anchor.removeAttribute("aria-current");
        }
    }
}
