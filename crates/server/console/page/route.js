// The address of what is shown: #keys?in=/registry/&key=/registry/a. Links and the Back button work, and no
// part of it reaches the member.

import { fromPercent, toPercent } from "./bytes.js";

/** @typedef {Map<string, Uint8Array>} Parameters */

/**
 * @param {string} view
 * @param {Record<string, Uint8Array | null | undefined>} [parameters]
 */
export function link(view, parameters = {}) {
    const pairs = Object.entries(parameters).flatMap(([name, value]) =>
        value ? [`${name}=${toPercent(value)}`] : [],
    );
    return `#${view}${pairs.length > 0 ? "?" : ""}${pairs.join("&")}`;
}

/**
 * @param {string} hash
 * @returns {{view: string, parameters: Parameters}}
 */
export function parse(hash) {
    const [view, query = ""] = hash.replace(/^#/, "").split(/\?(.*)/s);
    const pairs = query
        .split("&")
        .filter(Boolean)
        .map((pair) => {
            const [name, value = ""] = pair.split(/=(.*)/s);
            return /** @type {[string, Uint8Array]} */ ([name, fromPercent(value)]);
        });
    return { view, parameters: new Map(pairs) };
}
