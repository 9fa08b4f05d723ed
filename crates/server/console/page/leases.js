// The leases with the time that they have left, and their keys.

import { call } from "./api.js";
import { compare, fromBase64, fromText, toText } from "./bytes.js";
import { h, name, table } from "./dom.js";
import { leaseName } from "./key.js";
import { link } from "./route.js";
import { count, duration, plural } from "./units.js";
import { follow } from "./view.js";

/** How many leases are shown at once; each takes a call. */
const PAGE = 100;
/** How many keys of a lease are shown in the list of all leases, and at once if it is chosen. */
const KEYS = { listed: 5, chosen: 1000 };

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
    let pages = 1;
    /** The table without its times. */
    let drawn = "";
    /** @type {Element[]} */
    let rows = [];
    more.addEventListener("click", () => {
        pages++;
        more.disabled = true;
    });
    root.replaceChildren(h("h1", {}, "Leases"), content, more);
    follow(
        content,
        signal,
        2,
        async () => {
            const ids = await list(chosen, signal);
            const first = await Promise.all(ids.slice(0, pages * PAGE).map((id) => read(id, signal)));
            // A lease that has ended meanwhile has no time left.
            return { all: ids.length, pages, leases: first.filter((lease) => lease.ttl >= 0) };
        },
        ({ all, pages, leases }) => {
            const keysMax = chosen ? pages * KEYS.chosen : KEYS.listed;
            more.hidden = chosen ? leases.every(({ keys }) => keys.length <= keysMax) : all <= pages * PAGE;
            more.disabled = false;
            if (leases.length === 0) {
                return h("p", "quiet", chosen ? "This lease has ended." : "There are no leases.");
            }
            // The times change at each refresh. The rest stays, and with it the focus and a selection.
            const wanted = JSON.stringify([all, pages, leases.map((lease) => ({ ...lease, ttl: 0 }))]);
            if (wanted === drawn && rows[0].isConnected) {
                rows.forEach((row, at) =>
                    row.querySelector(".left")?.replaceChildren(duration(leases[at].ttl)),
                );
                return null;
            }
            drawn = wanted;
            rows = leases.map((lease) => row(lease, keysMax));
            return [
                h(
                    "p",
                    "quiet",
                    chosen
                        ? h("a", { href: link("leases") }, "Show all leases")
                        : `${plural(all, "lease")}${all > leases.length ? `; ${count(leases.length)} are shown` : ""}.`,
                ),
                table(["Lease", "#Time left", "#Granted", "Keys"], rows, "Leases"),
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
        // The member's order may differ from call to call.
        keys: (answer.keys ?? []).toSorted(),
    };
}

/**
 * @param {Lease} lease
 * @param {number} keysMax how many keys are shown
 */
function row(lease, keysMax) {
    const keys = lease.keys.map(fromBase64).sort(compare).slice(0, keysMax);
    const others = `and ${count(lease.keys.length - keys.length)} more`;
    const href = link("leases", { id: fromText(leaseName(lease.id)) });
    return h(
        "tr",
        {},
        h("th", { scope: "row", class: "code" }, leaseName(lease.id)),
        h("td", "number left", duration(lease.ttl)),
        h("td", "number", duration(lease.granted)),
        h(
            "td",
            {},
            h(
                "ul",
                "plain",
                ...keys.map((key) => h("li", {}, h("a", { href: link("keys", { key }) }, name(key)))),
                lease.keys.length > keys.length &&
                    h("li", "quiet", keysMax === KEYS.listed ? h("a", { href }, others) : others),
            ),
        ),
    );
}
