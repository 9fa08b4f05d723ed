// The keys and prefixes that are read, written and watched most, and the clients that do it.

import { call } from "./api.js";
import { fromBase64, fromText, toBase64 } from "./bytes.js";
import { h, name, table } from "./dom.js";
import { link } from "./route.js";
import { rate, size } from "./units.js";
import { follow } from "./view.js";

/** How many are shown. */
const LIMIT = 10;

/** What can come first, as the API names it. @type {[string, string][]} */
const ORDERS = [
    ["OPERATIONS", "most used"],
    ["READS", "most reads"],
    ["WRITES", "most writes"],
    ["BYTES", "most traffic"],
    ["WATCHERS", "most watchers"],
];

/** @param {AbortSignal} signal */
export function busiest(signal) {
    const place = h("div", "part");
    const options = ORDERS.map(([value, text]) => h("option", { value }, text));
    const order = h("select", { change: () => start() }, ...options);
    let leaving = new AbortController();
    const start = () => {
        leaving.abort();
        leaving = new AbortController();
        const now = AbortSignal.any([signal, leaving.signal]);
        const request = {
            // The first entry is the total.
            limit: LIMIT + 1,
            separator: toBase64(fromText("/")),
            depth: 2,
            order: order.value,
        };
        const read = async () => {
            const {
                entries = [],
                clients = [],
                missing_members: missing = [],
            } = await call("/etcdrs/v1/cluster/load", request, now);
            return { entries, clients, missing };
        };
        follow(place, now, 5, read, show);
    };
    start();
    return [
        h(
            "div",
            "row title",
            h("h2", {}, "Busiest keys and clients of the cluster"),
            h("label", {}, "Sort ", order),
        ),
        place,
    ];
}

/** @param {{entries: any[], clients: any[], missing: string[]}} load */
function show({ entries, clients, missing }) {
    const warning = missing.length > 0 && h("p", "warning", `Not included: ${missing.join(", ")}.`);
    const rates = ["#Reads", "#Writes", "#Refused", "#Traffic"];
    return [
        warning,
        entries.length === 0
            ? h("p", "quiet", "Nothing is read or written.")
            : table(["Name", ...rates, "#Watchers"], entries.map(keyRow), "Busiest keys and prefixes"),
        clients.length > 0 && table(["Client", "User", ...rates], clients.map(clientRow), "Busiest clients"),
    ];
}

/** @param {any} entry */
function keyRow({ heat = {}, refused }) {
    const prefix = fromBase64(heat.prefix);
    const href = link("keys", heat.is_key ? { key: prefix } : { in: prefix });
    return h(
        "tr",
        {},
        h("th", { scope: "row" }, h("a", { href }, name(prefix))),
        ...rateCells({ ...heat, refused }),
        h("td", "number", heat.watchers ?? "0"),
    );
}

/** @param {any} client */
function clientRow(client) {
    return h(
        "tr",
        {},
        h("th", { scope: "row" }, client.address || "local"),
        h("td", {}, client.user ? name(fromText(client.user)) : "–"),
        ...rateCells(client),
    );
}

/** @param {{reads?: number, writes?: number, refused?: number, bytes?: number}} rates */
function rateCells({ reads = 0, writes = 0, refused = 0, bytes = 0 }) {
    return [
        h("td", "number", rate(reads)),
        h("td", "number", rate(writes)),
        h("td", refused > 0 ? "number bad" : "number", rate(refused)),
        h("td", "number", `${size(bytes)}/s`),
    ];
}
