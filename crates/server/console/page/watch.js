// Shows changes below a prefix as they happen.

import { equal, escaped, range, start, toBase64 } from "./bytes.js";
import { bytesField } from "./dialog.js";
import { h, name } from "./dom.js";
import { Compacted, watch as events, Rewound } from "./events.js";
import { kubernetes } from "./kubernetes.js";
import { link } from "./route.js";
import { plural, size, timeOfDay } from "./units.js";
import { fillWhenAvailable } from "./view.js";

/** @typedef {import("./events.js").Change} Change */

/** How many changes are kept in the page. */
const KEPT = 200;
/** How many bytes of a value are shown. */
const PREVIEW = 120;
/** For how many prefixes the changes are kept after their view is left. */
const LOGS = 5;
const HEADS = ["Received", "Revision", "Change", "Key", "Value"];

/**
 * The changes that a watch has shown, their number, and the revision at which it resumes.
 * @typedef {{rows: HTMLElement, known: number, next: bigint}} Log
 */

/** @type {Map<string, Log>} By prefix, the most recent last. */
const logs = new Map();

/** Drops the changes that were shown, which the next user may not be permitted to read. */
export function forgetWatches() {
    logs.clear();
}

/** @param {Uint8Array} prefix */
function logOf(prefix) {
    const key = toBase64(prefix);
    const log = logs.get(key) ?? { rows: h("tbody", {}), known: 0, next: 0n };
    logs.delete(key);
    logs.set(key, log);
    [...logs.keys()].slice(0, -LOGS).forEach((old) => logs.delete(old));
    return log;
}

/**
 * @param {HTMLElement} root
 * @param {import("./route.js").Parameters} parameters
 * @param {AbortSignal} signal
 */
export function watch(root, parameters, signal) {
    const prefix = parameters.get("in");
    const isStopped = parameters.has("stopped");
    const input = bytesField("Prefix", prefix ?? new Uint8Array(), { name: "in", placeholder: "all keys" });
    const form = h(
        "form",
        "row",
        input.element,
        h("button", { type: "submit", class: "primary" }, prefix ? "Watch again" : "Watch"),
        prefix &&
            !isStopped &&
            h(
                "a",
                { class: "button", href: link("watch", { in: prefix, stopped: new Uint8Array() }) },
                "Stop",
            ),
    );
    form.addEventListener("submit", (event) => {
        event.preventDefault();
        const next = input.read();
        if (!prefix || !equal(next, prefix)) {
            logs.delete(toBase64(next));
        } else if (!isStopped) {
            window.dispatchEvent(new HashChangeEvent("hashchange"));
            return;
        }
        location.hash = link("watch", { in: next });
    });
    root.replaceChildren(h("h1", {}, "Watch"), form);
    if (prefix) {
        show(root, prefix, isStopped, signal);
    }
}

/**
 * @param {HTMLElement} root
 * @param {Uint8Array} prefix
 * @param {boolean} isStopped
 * @param {AbortSignal} signal
 */
function show(root, prefix, isStopped, signal) {
    const status = h("p", { class: "quiet", role: "status" }, "Connecting…");
    const log = logOf(prefix);
    const { rows } = log;
    const head = HEADS.map((title) => h("th", { scope: "col" }, title));
    const table = h(
        "div",
        { class: "scroll", hidden: !rows.hasChildNodes() },
        h(
            "table",
            { class: "events stack", "aria-label": "Changes" },
            h("thead", {}, h("tr", {}, ...head)),
            rows,
        ),
    );
    root.append(status, table);
    if (isStopped) {
        status.textContent = `Stopped after ${plural(log.known, "change")}. “Watch again” resumes there.`;
        return;
    }
    /** @param {Element[]} added newest first */
    const add = (added) => {
        rows.prepend(...added);
        while (rows.childElementCount > KEPT) {
            rows.lastElementChild?.remove();
        }
        table.hidden = !rows.hasChildNodes();
    };
    /** @param {string} text */
    const gap = (text) => add([h("tr", {}, h("td", { class: "warning", colspan: HEADS.length }, text))]);
    fillWhenAvailable(status, signal, async () => {
        for (;;) {
            try {
                for await (const changes of events(range(prefix), log, signal)) {
                    // More rows than are kept need not be made.
                    add(changes.slice(-KEPT).reverse().map(row));
                    log.known += changes.length;
                    status.textContent =
                        log.known === 0
                            ? "Waiting for changes."
                            : `${plural(log.known, "change")}${log.known > KEPT ? `; the latest ${KEPT} are shown` : ""}.`;
                }
            } catch (error) {
                if (error instanceof Compacted) {
                    gap(`Changes may be missing here. ${error.message}`);
                    log.next = error.revision;
                } else if (error instanceof Rewound) {
                    gap("The cluster has returned to an older revision. It may have lost the changes below.");
                    log.next = 0n;
                } else {
                    throw error;
                }
            }
        }
    });
}

/** @param {Change} change */
function row(change) {
    const what = change.isDelete ? "deleted" : change.version === "1" ? "created" : "changed";
    const object = kubernetes(change.value);
    const part = object ? new Uint8Array() : start(change.value, PREVIEW);
    return h(
        "tr",
        {},
        h("td", "time", timeOfDay(Date.now())),
        h("td", "revision", change.revision),
        h("td", {}, h("span", { class: `mark ${what}` }, what)),
        h("td", {}, h("a", { href: link("keys", { key: change.key }) }, name(change.key))),
        h(
            "td",
            "preview",
            h("bdi", {}, object ? `${object.kind} ${object.name}`.slice(0, PREVIEW) : escaped(part)),
            part.length < change.value.length && h("span", "quiet", ` … ${size(change.value.length)}`),
        ),
    );
}
