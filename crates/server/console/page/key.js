// A key: its value, what is known about it, and its history. All of it stays up to date.

import { get } from "./api.js";
import { edit, notEditable, remove, restore } from "./changes.js";
import { h, name, present } from "./dom.js";
import { KeyHistory, Rewound } from "./events.js";
import { historyList } from "./history.js";
import { offerToWriter, span } from "./rights.js";
import { link } from "./route.js";
import { fromText } from "./bytes.js";
import { size } from "./units.js";
import { showValue } from "./value.js";
import { fillWhenAvailable } from "./view.js";

/** @typedef {import("./api.js").Entry} Entry */

/**
 * @param {HTMLElement} place
 * @param {Uint8Array} key
 * @param {AbortSignal} signal
 */
export function showKey(place, key, signal) {
    /** @type {Entry | null} */
    let now = null;
    const trouble = h("div", "part");
    const current = h("div", "current");
    const title = h("h2", { tabindex: -1 }, name(key));
    place.replaceChildren(title, trouble, current);
    title.focus({ preventScroll: true });

    const list = historyList(key, (old) => restore(old, now), signal);
    const history = new KeyHistory(key);
    const follow = async () => {
        if (!current.hasChildNodes()) {
            now = await get(key, signal);
            current.append(...present(state(now)));
            place.append(list.element);
        }
        for await (const changes of history.changes(signal)) {
            trouble.replaceChildren();
            // The watch begins before it sends the history, and a key that exists has one.
            if (history.last || !now) {
                list.add(changes, history.compacted);
            }
            const latest = changes.at(-1);
            if (latest && BigInt(latest.revision) > BigInt(now?.revision ?? 0)) {
                now = latest.isDelete ? null : latest;
                current.replaceChildren(...present(state(now)));
            }
        }
    };
    fillWhenAvailable(trouble, signal, async () => {
        await follow().catch((error) => {
            if (!(error instanceof Rewound)) {
                throw error;
            }
            showKey(place, key, signal);
        });
        return null;
    });
}

/** @param {Entry | null} entry */
function state(entry) {
    if (!entry) {
        return [h("p", "quiet", "The key does not exist.")];
    }
    /** @type {[string, string | Node][]} */
    const facts = [
        ["Size", size(entry.value.length)],
        ["Revision", entry.revision],
        ["Created at", entry.created],
        ["Version", entry.version],
    ];
    if (entry.lease !== "0") {
        const id = leaseName(entry.lease);
        facts.push(["Lease", h("a", { href: link("leases", { id: fromText(id) }) }, id)]);
    }
    return [
        h("dl", "facts", ...facts.map(([term, fact]) => h("div", {}, h("dt", {}, term), h("dd", {}, fact)))),
        offerToWriter(span(entry.key), actions(entry)),
        showValue(entry.value),
    ];
}

/** @param {Entry} entry */
function actions(entry) {
    const why = notEditable(entry.value);
    return h(
        "div",
        "buttons",
        h("button", { type: "button", disabled: why !== "", title: why, click: () => edit(entry) }, "Edit"),
        h("button", { type: "button", class: "danger", click: () => remove(entry) }, "Delete"),
    );
}

/**
 * The ID of a lease in hexadecimal, as etcdctl prints it.
 * @param {string} id
 */
export function leaseName(id) {
    return BigInt.asUintN(64, BigInt(id)).toString(16).padStart(16, "0");
}
