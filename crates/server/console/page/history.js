// The history of a key: a line for each revision, which opens to what it has changed.

import { h, present } from "./dom.js";
import { offerToWriter, span } from "./rights.js";
import { plural, size } from "./units.js";
import { showDifference, showValue } from "./value.js";

/** @typedef {import("./events.js").Change} Change */

/** How many revisions the page keeps, and how many bytes of their values. */
const KEPT = 500;
const KEPT_BYTES = 64 * 1024 * 1024;

/**
 * @param {(change: Change) => unknown} restore writes an old value back
 */
export function historyList(restore) {
    const list = h("div", "history");
    const note = h("p", "quiet", "Reading the history…");
    /** @type {Change | undefined} */
    let last;
    let known = 0;
    /** @type {number[]} The sizes of the values in the list, oldest first. */
    const sizes = [];
    let bytes = 0;
    return {
        element: h("section", { "aria-label": "History" }, h("h3", {}, "History"), list, note),

        /**
         * @param {Change[]} changes newer than all before
         * @param {string} compacted
         */
        add(changes, compacted) {
            for (const change of changes) {
                list.prepend(revision(change, last, restore));
                last = change;
                known++;
                bytes += change.value.length;
                sizes.push(change.value.length);
                while (sizes.length > KEPT || (bytes > KEPT_BYTES && sizes.length > 1)) {
                    bytes -= sizes.shift() ?? 0;
                    list.lastElementChild?.remove();
                }
            }
            const older = compacted === "0" ? "" : `Revisions before ${compacted} are compacted. `;
            note.textContent =
                (known > sizes.length ? `The latest ${sizes.length} of ${plural(known, "revision")}. ` : "") +
                older +
                (known === 0 ? "The key has no revisions." : "");
        },
    };
}

/**
 * @param {Change} change
 * @param {Change | undefined} before
 * @param {(change: Change) => unknown} restore
 */
function revision(change, before, restore) {
    const what = change.isDelete ? "deleted" : change.version === "1" ? "created" : "changed";
    const element = h(
        "details",
        {},
        h(
            "summary",
            {},
            h("span", "revision", change.revision),
            h("span", { class: `mark ${what}` }, what),
            h("span", "quiet", change.isDelete ? "" : size(change.value.length)),
        ),
    );
    // Most revisions are never opened.
    element.addEventListener("toggle", () => element.append(...present(content(change, before, restore))), {
        once: true,
    });
    return element;
}

/**
 * @param {Change} change
 * @param {Change | undefined} before
 * @param {(change: Change) => unknown} restore
 */
function content(change, before, restore) {
    if (change.isDelete) {
        return [h("p", "quiet", "The key was deleted.")];
    }
    return [
        before && !before.isDelete
            ? showDifference(before.value, change.value, "after")
            : showValue(change.value),
        offerToWriter(
            span(change.key),
            h("button", { type: "button", click: () => restore(change) }, "Restore this value"),
        ),
    ];
}
