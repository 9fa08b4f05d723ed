// What fills the store, now and in the history, and the cures: compaction and defragmentation.

import { call } from "./api.js";
import { fromBase64, fromText, parent, toBase64 } from "./bytes.js";
import { ask, notify } from "./dialog.js";
import { bar, h, name, table } from "./dom.js";
import { link } from "./route.js";
import { settings } from "./settings.js";
import { count, size } from "./units.js";
import { fill } from "./view.js";

/** @typedef {{prefix?: string, is_key?: boolean, keys?: string, bytes?: string, history_bytes?: string}} Space */

const SLASH = fromText("/");
/** As `etcd-rs-ctl du`, the page advises a compaction if the history has this size and is a quarter of all. */
const ADVICE_BYTES = 64_000;

/**
 * @param {HTMLElement} root
 * @param {import("./route.js").Parameters} parameters
 * @param {AbortSignal} signal
 */
export function space(root, parameters, signal) {
    const prefix = parameters.get("in") ?? new Uint8Array();
    /** @param {string} text @param {string} href */
    const button = (text, href) => h("a", { class: "button", href }, text);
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
                prefix.length > 0 && settings.write && button("Limit", link("quotas", { for: prefix })),
            ),
        ),
        ...largest(prefix, { depth: 1, limit: 100 }, signal),
    );
}

/**
 * The largest prefixes below a prefix. The member visits every revision for this, so it is not asked repeatedly.
 * @param {Uint8Array} prefix
 * @param {{depth: number, limit: number, bytesMax?: number}} options a store above `bytesMax` gets only a link
 * @param {AbortSignal} signal
 */
export function largest(prefix, { bytesMax, ...extent }, signal) {
    const place = h("div", "part", h("p", "quiet", "Reading…"));
    const request = {
        ...extent,
        prefix: toBase64(prefix),
        separator: toBase64(SLASH),
        largest_first: true,
        // It needs no quorum.
        serializable: true,
    };
    const load = () =>
        fill(place, signal, async () => {
            if (
                bytesMax &&
                Number((await call("/v3/maintenance/status", {}, signal)).dbSizeInUse) > bytesMax
            ) {
                return h("p", {}, h("a", { href: link("space") }, "Measure the history of each prefix"));
            }
            return show(await call("/etcdrs/v1/space", request, signal));
        });
    load();
    const buttons = h(
        "div",
        "buttons",
        h("button", { type: "button", click: () => compact().then(load) }, "Compact the history"),
        h("button", { type: "button", click: defragment }, "Defragment this member"),
    );
    return settings.write ? [place, buttons] : [place];
}

/** @param {Space} space */
function whole(space) {
    return Number(space.bytes ?? 0) + Number(space.history_bytes ?? 0);
}

/** @param {{header: {revision: string}, total?: Space, children?: Space[]}} response */
function show({ header, total = {}, children = [] }) {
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
                h(
                    "p",
                    {},
                    `A compaction frees ${size(history)} of ${size(whole(total))}: `,
                    h("code", {}, `etcd-rs-ctl compaction ${header.revision}`),
                    ". With ",
                    h("code", {}, "--auto-compaction-retention"),
                    " the members compact regularly.",
                ),
            ),
        children.length > 0 &&
            table(
                heads,
                children.map((child) => row(child, total)),
                "Largest prefixes",
            ),
    ];
}

/** @param {Space} child @param {Space} total */
function row(child, total) {
    const prefix = fromBase64(child.prefix);
    const href = child.is_key ? link("keys", { key: prefix }) : link("space", { in: prefix });
    return h(
        "tr",
        {},
        h("th", { scope: "row" }, h("a", { href }, name(prefix))),
        h("td", "number", count(child.keys)),
        h("td", "number", size(child.bytes)),
        h("td", "number", size(child.history_bytes)),
        h("td", "share", bar(whole(child), whole(total))),
    );
}

async function compact() {
    const revision = (await call("/v3/maintenance/status")).header.revision;
    const isDone = await ask({
        title: `Compact the history up to revision ${revision}?`,
        action: "Compact",
        danger: true,
        content: [
            h(
                "p",
                {},
                "Old values and deleted keys cannot be read or restored any more. Current values stay.",
            ),
        ],
        work: () => call("/v3/kv/compaction", { revision, physical: true }),
    });
    if (isDone) {
        notify(`Compacted the history up to revision ${revision}.`);
    }
}

async function defragment() {
    const isDone = await ask({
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
