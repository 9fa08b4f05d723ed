// The history of a key: a line for each revision, which opens to what it has changed.

import { h, isSecondClick, present } from "./dom.js";
import { KeyHistory } from "./events.js";
import { offerToWriter, span } from "./rights.js";
import { count, plural, size } from "./units.js";
import { showDifference, showValue } from "./value.js";
import { fill } from "./view.js";

/** @typedef {import("./events.js").Change} Change */

/** How many revisions the page keeps, and how many bytes of their values. Each request for older ones adds as many. */
const KEPT = 500;
const KEPT_BYTES = 64 * 1024 * 1024;

/** The latest of a series of changes. */
class LatestChanges {
    /** @type {Change[]} Oldest first. */
    changes = [];
    bytes = 0;
    /** How many older changes were dropped. */
    dropped = 0;
    /** @type {Change | undefined} The newest of the dropped changes. */
    lastDropped;

    /** @param {Change} change */
    push(change) {
        this.changes.push(change);
        this.bytes += change.value.length;
    }

    /**
     * Drops the oldest changes beyond the limits, and returns their number.
     * @param {number} pages multiplies the limits
     */
    trim(pages) {
        const before = this.dropped;
        while (
            this.changes.length > pages * KEPT ||
            (this.bytes > pages * KEPT_BYTES && this.changes.length > 1)
        ) {
            this.lastDropped = this.changes.shift();
            this.bytes -= this.lastDropped?.value.length ?? 0;
            this.dropped++;
        }
        return this.dropped - before;
    }

    /** @param {LatestChanges} older all changes before the kept ones */
    prepend(older) {
        this.changes.unshift(...older.changes);
        this.bytes += older.bytes;
        this.dropped = older.dropped;
        this.lastDropped = older.lastDropped;
    }
}

/**
 * @param {Uint8Array} key
 * @param {(change: Change) => unknown} restore writes an old value back
 * @param {AbortSignal} signal
 */
export function historyList(key, restore, signal) {
    const list = h("div", "history");
    const note = h("p", "quiet", "Reading the history…");
    const trouble = h("div", "part");
    const latest = new LatestChanges();
    let pages = 1;
    let compacted = 0n;
    let isLoading = false;

    /** @param {string} revision before which the history is gone, as far as a watch has found */
    const describe = (revision) => {
        compacted = BigInt(revision) > compacted ? BigInt(revision) : compacted;
        const { length } = latest.changes;
        more.hidden = latest.dropped === 0;
        note.textContent =
            (latest.dropped > 0
                ? `The latest ${count(length)} of ${plural(length + latest.dropped, "revision")}. `
                : "") +
            (compacted > 0n ? `Revisions before ${compacted} are compacted. ` : "") +
            (length === 0 ? "The key has no revisions." : "");
    };
    // A watch runs only forwards, so it reads the history from its start again.
    const loadOlder = async () => {
        const history = new KeyHistory(key);
        const older = new LatestChanges();
        for await (const change of history.before(BigInt(latest.changes[0].revision), signal)) {
            older.push(change);
            older.trim(1);
        }
        const lines = older.changes.map((change, at) =>
            revision(change, older.changes[at - 1] ?? older.lastDropped, restore),
        );
        list.append(...lines.reverse());
        lines[0]?.querySelector("summary")?.focus();
        latest.prepend(older);
        pages++;
        describe(history.compacted);
        return [];
    };
    /** @param {Event} event */
    const click = async (event) => {
        if (!isLoading && !isSecondClick(event)) {
            isLoading = true;
            await fill(trouble, signal, loadOlder);
            isLoading = false;
        }
    };
    const more = h("button", { type: "button", hidden: true, click }, "Load older revisions");
    return {
        element: h(
            "section",
            { "aria-label": "History" },
            h("h3", {}, "History"),
            list,
            h("div", "part", note, more, trouble),
        ),

        /**
         * @param {Change[]} changes newer than all before
         * @param {string} compacted
         */
        add(changes, compacted) {
            for (const change of changes) {
                list.prepend(revision(change, latest.changes.at(-1), restore));
                latest.push(change);
                // The revisions that are being loaded must join the oldest line without a gap.
                for (let dropped = isLoading ? 0 : latest.trim(pages); dropped > 0; dropped--) {
                    list.lastElementChild?.remove();
                }
            }
            describe(compacted);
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
