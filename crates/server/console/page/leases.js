// The leases with the time that they have left, and their keys.

import { call } from "./api.js";
import { fromBase64, toText } from "./bytes.js";
import { h, name, table } from "./dom.js";
import { leaseName } from "./key.js";
import { link } from "./route.js";
import { count, duration, plural } from "./units.js";
import { follow } from "./view.js";

/** How many leases are shown at once; each takes a call. */
const PAGE = 100;
/** How many keys of a lease are shown. */
const KEYS = 5;

/** @typedef {{id: string, ttl: number, granted: number, keys: string[]}} Lease */

/**
 * @param {HTMLElement} root
 * @param {import("./route.js").Parameters} parameters
 * @param {AbortSignal} signal
 */
export function leases(root, parameters, signal) {
    const chosen = toText(parameters.get("id") ?? new Uint8Array());
    const content = h("div", "part", h("p", "quiet", "Reading…"));
    const more = h("button", { type: "button", hidden: true }, "Show more");
    let shown = PAGE;
    more.addEventListener("click", () => {
        shown += PAGE;
        more.disabled = true;
    });
    root.replaceChildren(h("h1", {}, "Leases"), content, more);
    follow(
        content,
        signal,
        2,
        async () => {
            const ids = await list(chosen, signal);
            const first = await Promise.all(ids.slice(0, shown).map((id) => read(id, signal)));
            // A lease that has ended meanwhile has no time left.
            return { all: ids.length, leases: first.filter((lease) => lease.ttl >= 0) };
        },
        ({ all, leases }) => {
            more.hidden = all <= shown;
            more.disabled = false;
            if (leases.length === 0) {
                return h("p", "quiet", chosen ? "This lease has ended." : "There are no leases.");
            }
            return [
                h(
                    "p",
                    "quiet",
                    chosen
                        ? h("a", { href: link("leases") }, "Show all leases")
                        : `${plural(all, "lease")}${all > leases.length ? `; ${count(leases.length)} are shown` : ""}.`,
                ),
                table(["Lease", "#Time left", "#Granted", "Keys"], leases.map(row), "Leases"),
            ];
        },
    );
}

/**
 * @param {string | null} chosen
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
async function list(chosen, signal) {
    if (chosen && /^[\da-f]{1,16}$/.test(chosen)) {
        return [String(BigInt.asIntN(64, BigInt(`0x${chosen}`)))];
    }
    const answer = await call("/v3/lease/leases", {}, signal);
    return (answer.leases ?? []).map((/** @type {any} */ lease) => lease.ID);
}

/**
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {Promise<Lease>}
 */
async function read(id, signal) {
    const answer = await call("/v3/lease/timetolive", { ID: id, keys: true }, signal);
    return {
        id,
        ttl: Number(answer.TTL ?? 0),
        granted: Number(answer.grantedTTL ?? 0),
        keys: answer.keys ?? [],
    };
}

/** @param {Lease} lease */
function row(lease) {
    const keys = lease.keys.slice(0, KEYS).map((key) => fromBase64(key));
    return h(
        "tr",
        {},
        h("th", { scope: "row", class: "code" }, leaseName(lease.id)),
        h("td", "number", duration(lease.ttl)),
        h("td", "number", duration(lease.granted)),
        h(
            "td",
            {},
            h(
                "ul",
                "plain",
                ...keys.map((key) => h("li", {}, h("a", { href: link("keys", { key }) }, name(key)))),
                lease.keys.length > KEYS && h("li", "quiet", `and ${count(lease.keys.length - KEYS)} more`),
            ),
        ),
    );
}
