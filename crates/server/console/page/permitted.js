// The keys that a user may read, in place of a list or a view that the user may not read.

import { call, user } from "./api.js";
import { equal, fromBase64, prefixEnd, toBase64 } from "./bytes.js";
import { h, name } from "./dom.js";
import { prefixSpan, rights, span } from "./rights.js";
import { link, parse } from "./route.js";
import { count } from "./units.js";

/** @typedef {import("./tree.js").Address} Address */

/** How many keys of a range are listed. */
const KEYS = 500;

/** How many permissions a refusal links to. */
const LINKS = 5;

/**
 * Says that the user lacks a permission, and links to what the user may read.
 * @param {string} [what] the user may not see
 */
export async function refusal(what = "this") {
    const all = new Uint8Array();
    const permissions = (await rights()).within("READ", prefixSpan(all));
    // These views exist for each prefix.
    const { view } = parse(location.hash);
    const target = ["space", "watch"].includes(view) ? view : "keys";
    const links = permissions
        .flatMap(({ key, end }) => {
            if (end.length === 0) {
                return [h("a", { href: link("keys", { key }) }, name(key))];
            }
            const prefix = equal(key, new Uint8Array(1)) && equal(key, end) ? all : key;
            return equal(end, prefixEnd(prefix))
                ? [h("a", { href: link(target, { in: prefix }) }, name(prefix))]
                : [];
        })
        .slice(0, LINKS);
    if (links.length < permissions.length) {
        links.push(h("a", { href: link("keys") }, links.length > 0 ? "further keys" : "some ranges of keys"));
    }
    return h(
        "p",
        "refusal",
        ...(user() ? ["The user ", h("bdi", {}, user())] : ["This client"]),
        ` has no permission to see ${what}`,
        ...links.flatMap((anchor, at) => [at === 0 ? ", but may read " : ", ", anchor]),
        ".",
    );
}

/**
 * Returns null if the user may read nothing below the prefix.
 * @param {Uint8Array} prefix
 * @param {Address} address
 * @param {AbortSignal} signal
 */
export async function permitted(prefix, address, signal) {
    const permissions = (await rights()).within("READ", prefixSpan(prefix));
    const items = await Promise.all(permissions.map((permission) => item(permission, address, signal)));
    if (items.length === 0) {
        return null;
    }
    const which = prefix.length === 0 ? "all keys" : "all keys with this prefix";
    return [
        h("p", {}, h("bdi", {}, user()), ` may not read ${which}, but these:`),
        h("ul", "plain", ...items),
    ];
}

/**
 * @param {import("./rights.js").Permission} permission
 * @param {Address} address
 * @param {AbortSignal} signal
 */
async function item({ key, end }, address, signal) {
    /** @param {Uint8Array} key */
    const keyItem = (key) => h("li", {}, h("a", { href: address({}, key), class: "key" }, name(key)));
    if (end.length === 0) {
        return keyItem(key);
    }
    if (equal(end, prefixEnd(key))) {
        return h("li", {}, h("a", { href: address({ prefix: key }) }, name(key)));
    }
    // No prefix stands for this range, so its keys are listed here.
    const keys = span(key, end);
    const request = { key: toBase64(keys.start), range_end: toBase64(end), keys_only: true, limit: KEYS };
    const { kvs = [], count: all = 0 } = await call("/v3/kv/range", request, signal);
    return h(
        "li",
        {},
        h("span", "quiet", "from ", name(keys.start), ...(keys.end ? [" up to ", name(keys.end)] : [])),
        h(
            "ul",
            "plain below",
            ...kvs.map((/** @type {any} */ kv) => keyItem(fromBase64(kv.key))),
            all > kvs.length && h("li", "quiet", `and ${count(all - kvs.length)} more`),
        ),
    );
}
