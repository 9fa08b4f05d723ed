// What fills the store, now and in the history, and the cures: compaction and defragmentation.

import { ApiError, call, isDenied, OUT_OF_RANGE } from "./api.js";
import { fromBase64, fromText, parent, range, startsWith, toBase64 } from "./bytes.js";
import { confirmChange } from "./confirm.js";
import { notify } from "./dialog.js";
import { bar, h, isSecondClick, name, present, table } from "./dom.js";
import { offerToRoot } from "./rights.js";
import { link } from "./route.js";
import { count, plural, size } from "./units.js";
import { fillWhenAvailable, follow } from "./view.js";

/** @typedef {{prefix?: string, is_key?: boolean, keys?: string, bytes?: string, history_bytes?: string}} Space */

/** @typedef {{header: {revision: string}, total?: Space, children?: Space[], isKubernetes: boolean}} Measurement */

const SLASH = fromText("/");
/** kube-apiserver keeps its objects below this prefix by default, and writes this key before each compaction. */
const KUBERNETES_PREFIX = fromText("/registry/");
const COMPACTION_KEY = fromText("compact_rev_key");
/** As `etcd-rs-ctl du`, the page advises a compaction if the history has this size and is a quarter of all. */
const ADVICE_BYTES = 64_000;
/** How many entries the view shows at first, how many a click adds, and how many the member returns at most. */
const ROWS = { first: 100, more: 500, max: 10_000 };
/** How many prefixes the overview shows, and how many below each of them. */
const SUMMARY_ROWS = { top: 10, below: 5 };
/** The start page must be cheap, so it measures only a small store, and for only this part of the time. */
const SUMMARY_BYTES_MAX = 64 * 1024 * 1024;
const SUMMARY_DUTY = 1 / 20;

/**
 * @param {HTMLElement} root
 * @param {import("./route.js").Parameters} parameters
 * @param {AbortSignal} signal
 */
export function space(root, parameters, signal) {
    const prefix = parameters.get("in") ?? new Uint8Array();
    /** @param {string} text @param {string} href */
    const button = (text, href) => h("a", { class: "button", href }, text);
    const place = h("div", "part", h("p", "quiet", "Reading…"));
    let limit = ROWS.first;
    let reading = new AbortController();
    // The member visits every revision for this, so it is asked only on request.
    const load = () => {
        reading.abort();
        reading = new AbortController();
        const open = AbortSignal.any([signal, reading.signal]);
        fillWhenAvailable(place, open, async () => {
            const measurement = await measure(prefix, 1, limit, open);
            const shown = measurement.children?.length ?? 0;
            /** @param {Event} event */
            const loadMore = (event) => {
                if (!isSecondClick(event)) {
                    limit = Math.min(shown + ROWS.more, ROWS.max);
                    load();
                }
            };
            const more =
                shown === limit &&
                shown < ROWS.max &&
                h("button", { type: "button", click: loadMore }, "Load more");
            return show(measurement, [], more);
        });
    };
    load();
    root.replaceChildren(
        h(
            "div",
            "row title",
            h("h1", {}, "Space of ", name(prefix)),
            h(
                "div",
                "buttons",
                prefix.length > 0 && button("Up", link("space", { in: parent(prefix, SLASH) })),
                button("Show the keys", link("keys", { in: prefix })),
                h("button", { type: "button", click: load }, "Measure again"),
                prefix.length > 0 && offerToRoot(button("Limit", link("quotas", { for: prefix }))),
            ),
        ),
        place,
        ...present([cures(load)]),
    );
}

/**
 * The largest prefixes of the store in two levels, as `etcd-rs-ctl du` shows them. They follow the store's changes.
 * @param {AbortSignal} signal
 */
export function spaceSummary(signal) {
    const place = h("div", "part", h("p", "quiet", "Reading…"));
    let reading = new AbortController();
    const start = () => {
        reading.abort();
        reading = new AbortController();
        const open = AbortSignal.any([signal, reading.signal]);
        /** @type {Measurement[]} */
        let levels = [];
        let [measured, due] = ["", 0];
        const read = async () => {
            const { header, dbSizeInUse = 0 } = await call("/v3/maintenance/status", {}, open);
            if (Number(dbSizeInUse) > SUMMARY_BYTES_MAX) {
                return null;
            }
            const [state, began] = [`${header.revision} ${dbSizeInUse}`, performance.now()];
            if (state !== measured && began >= due) {
                const all = new Uint8Array();
                levels = [
                    await measure(all, 1, SUMMARY_ROWS.top, open),
                    await measure(all, 2, ROWS.more, open),
                ];
                [measured, due] = [state, began + (performance.now() - began) / SUMMARY_DUTY];
            }
            return levels;
        };
        /** @param {string} text */
        const toView = (text) => h("a", { href: link("space") }, text);
        follow(place, open, 5, read, (levels) =>
            levels
                ? show(levels[0], levels[1].children ?? [], toView("Show more"))
                : h("p", {}, toView("Measure the history of each prefix")),
        );
    };
    start();
    return [place, cures(start)];
}

/**
 * The largest entries at some depth below a prefix.
 * @param {Uint8Array} prefix
 * @param {number} depth
 * @param {number} limit
 * @param {AbortSignal} signal
 * @returns {Promise<Measurement>}
 */
async function measure(prefix, depth, limit, signal) {
    const request = {
        depth,
        limit,
        prefix: toBase64(prefix),
        separator: toBase64(SLASH),
        largest_first: true,
        // It needs no quorum.
        serializable: true,
    };
    const measurement = await call("/etcdrs/v1/space", request, signal);
    return { ...measurement, isKubernetes: await isCompactedByKubernetes(prefix, signal) };
}

/**
 * Decides as `etcd-rs-ctl du` does. Returns false, too, if the user may not find out.
 * @param {Uint8Array} prefix which the user may read
 * @param {AbortSignal} [signal]
 */
async function isCompactedByKubernetes(prefix, signal) {
    /** @param {object} keys */
    const exist = (keys) =>
        call("/v3/kv/range", { ...keys, count_only: true, serializable: true }, signal).then(
            ({ count }) => count !== undefined,
            (error) => (isDenied(error) ? false : Promise.reject(error)),
        );
    const objects = startsWith(prefix, KUBERNETES_PREFIX) ? prefix : KUBERNETES_PREFIX;
    return (await exist({ key: toBase64(COMPACTION_KEY) })) || exist(range(objects));
}

function kubernetesAdvice() {
    return h(
        "p",
        {},
        "Kubernetes compacts this store itself, and keeps up to ten minutes of history by default. Leave auto-compaction off, and allow twice the whole store in ",
        h("code", {}, "--quota-backend-bytes"),
        ".",
    );
}

/** @param {() => void} measureAgain */
function cures(measureAgain) {
    return offerToRoot(
        h(
            "div",
            "buttons",
            h("button", { type: "button", click: () => compact().then(measureAgain) }, "Compact the history"),
            h("button", { type: "button", click: defragment }, "Defragment this member"),
        ),
    );
}

/** @param {Space} space */
function whole(space) {
    return Number(space.bytes ?? 0) + Number(space.history_bytes ?? 0);
}

/**
 * @param {Measurement} measurement
 * @param {Space[]} deeper the largest entries of the next level; its prefixes are shown below their parents
 * @param {import("./dom.js").Child} more leads to the entries that are left out
 */
function show({ header, total = {}, children = [], isKubernetes }, deeper, more) {
    /** @param {Space} child */
    const rows = (child) => {
        const prefix = fromBase64(child.prefix);
        const below = deeper.filter(
            (one) => !child.is_key && !one.is_key && startsWith(fromBase64(one.prefix), prefix),
        );
        return [
            row(child, total, ""),
            ...below.slice(0, SUMMARY_ROWS.below).map((one) => row(one, total, "below")),
        ];
    };
    /** @param {(space: Space) => number} amount */
    const leftOut = (amount) => children.reduce((left, child) => left - amount(child), amount(total));
    const others = `${plural(
        leftOut(({ keys }) => Number(keys ?? 0)),
        "key",
    )} and take ${size(leftOut(whole))}`;
    const history = Number(total.history_bytes ?? 0);
    const isCure = history >= ADVICE_BYTES && history * 4 >= whole(total);
    const heads = ["Name", "#Keys", "#Current", "#History", ""];
    return [
        h(
            "p",
            "quiet",
            `Current keys and values take ${size(total.bytes)}. Old values and deleted keys take ${size(history)}.`,
        ),
        isCure &&
            h(
                "div",
                "alarm warning",
                isKubernetes
                    ? kubernetesAdvice()
                    : h(
                          "p",
                          {},
                          `A compaction frees ${size(history)} of ${size(whole(total))}: `,
                          h("code", {}, `etcd-rs-ctl compaction ${header.revision}`),
                          ". With ",
                          h("code", {}, "--auto-compaction-retention"),
                          " the members compact regularly.",
                      ),
            ),
        children.length > 0 && table(heads, children.flatMap(rows), "Largest prefixes"),
        leftOut(whole) > 0 &&
            h(
                "p",
                "row",
                h("span", {}, `The ${count(children.length)} largest are shown. The others have ${others}.`),
                more,
            ),
    ];
}

/** @param {Space} child @param {Space} total @param {string} kind the class of the name */
function row(child, total, kind) {
    const prefix = fromBase64(child.prefix);
    const href = child.is_key ? link("keys", { key: prefix }) : link("space", { in: prefix });
    return h(
        "tr",
        {},
        h("th", { scope: "row" }, h("a", { href, class: kind }, name(prefix))),
        h("td", "number", count(child.keys)),
        h("td", "number", size(child.bytes)),
        h("td", "number", size(child.history_bytes)),
        h("td", "share", bar(whole(child), whole(total))),
    );
}

async function compact() {
    const revision = (await call("/v3/maintenance/status")).header.revision;
    let outcome = `Compacted the history up to revision ${revision}.`;
    const isDone = await confirmChange({
        title: `Compact the history up to revision ${revision}?`,
        action: "Compact",
        danger: true,
        content: [
            h(
                "p",
                {},
                "Old values and deleted keys cannot be read or restored any more. Current values stay.",
            ),
            (await isCompactedByKubernetes(KUBERNETES_PREFIX)) && kubernetesAdvice(),
        ],
        work: () =>
            call("/v3/kv/compaction", { revision, physical: true }).catch((error) => {
                if (!(error instanceof ApiError && error.code === OUT_OF_RANGE)) {
                    throw error;
                }
                if (error.message.includes("future revision")) {
                    throw new Error("The cluster has returned to an older revision. Nothing was compacted.");
                }
                outcome = `The history is already compacted up to revision ${revision}.`;
            }),
    });
    if (isDone) {
        notify(outcome);
    }
}

async function defragment() {
    const isDone = await confirmChange({
        title: "Defragment this member?",
        action: "Defragment",
        content: [
            h(
                "p",
                {},
                "It gives the space of deleted data back to the disk at once. Clients are served meanwhile.",
            ),
        ],
        work: () => call("/v3/maintenance/defragment"),
    });
    if (isDone) {
        notify("Defragmented this member.");
    }
}
