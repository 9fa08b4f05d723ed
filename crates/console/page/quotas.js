// Limits for the keys, bytes and history below a prefix.

import { call } from "./api.js";
import { fromBase64, fromText, shown, toBase64, toText } from "./bytes.js";
import { ask, field } from "./dialog.js";
import { gauge, h, name, table } from "./dom.js";
import { link } from "./route.js";
import { settings } from "./settings.js";
import { count, exactSize, parseSize, size } from "./units.js";
import { follow } from "./view.js";

/** @typedef {{prefix?: string, bytes?: string, keys?: string, bytes_used?: string, keys_used?: string,
 *     history_bytes?: string, history_bytes_used?: string}} Quota */

/**
 * @param {HTMLElement} root
 * @param {import("./route.js").Parameters} parameters
 * @param {AbortSignal} signal
 */
export function quotas(root, parameters, signal) {
    const content = h("div", "part", h("p", "quiet", "Reading…"));
    root.replaceChildren(
        h(
            "div",
            "row title",
            h("h1", {}, "Quotas"),
            settings.write && h("button", { type: "button", click: () => set({}) }, "Set a quota"),
        ),
        h(
            "p",
            "quiet",
            "A quota limits the keys below a prefix. Writes beyond it are refused; deletes are not. A full history refuses puts until it is compacted.",
        ),
        content,
    );
    const prefix = parameters.get("for");
    if (settings.write && prefix) {
        set({ prefix: toBase64(prefix) });
    }
    follow(
        content,
        signal,
        2,
        async () => {
            const { limits = [] } = await call("/etcdrs/v1/limits/list", {}, signal);
            return limits.map((/** @type {any} */ { quota, ...history }) => ({ ...quota, ...history }));
        },
        (/** @type {Quota[]} */ quotas) =>
            quotas.length === 0
                ? h("p", "quiet", "There are no quotas.")
                : table(
                      ["Prefix", "#Size", "", "#Keys", "", "#History", "", ...(settings.write ? [""] : [])],
                      quotas.map(row),
                      "Quotas",
                  ),
    );
}

/** @param {Quota} quota */
function row(quota) {
    const prefix = fromBase64(quota.prefix);
    return h(
        "tr",
        {},
        h("th", { scope: "row" }, h("a", { href: link("keys", { in: prefix }) }, name(prefix))),
        ...limit(quota.bytes_used, quota.bytes, size),
        ...limit(quota.keys_used, quota.keys, count),
        // The member counts the history only where it is limited.
        ...(quota.history_bytes
            ? limit(quota.history_bytes_used, quota.history_bytes, size)
            : [h("td", "number quiet", "no limit"), h("td", "share")]),
        settings.write &&
            h(
                "td",
                "buttons",
                h(
                    "button",
                    {
                        type: "button",
                        "aria-label": `Change the quota of ${shown(prefix)}`,
                        click: () => set(quota),
                    },
                    "Change",
                ),
                h(
                    "button",
                    {
                        type: "button",
                        class: "danger",
                        "aria-label": `Remove the quota of ${shown(prefix)}`,
                        click: () => remove(prefix),
                    },
                    "Remove",
                ),
            ),
    );
}

/**
 * @param {string | undefined} used
 * @param {string | undefined} limit
 * @param {(value: string | undefined) => string} format
 */
function limit(used, limit, format) {
    return [
        h("td", "number", format(used), h("span", "quiet", limit ? ` of ${format(limit)}` : ", no limit")),
        h("td", "share", limit ? gauge(Number(used ?? 0), Number(limit)) : null),
    ];
}

/** @param {Quota} quota */
function set(quota) {
    const isNew = !quota.bytes && !quota.keys && !quota.history_bytes;
    return ask({
        title: isNew ? "Set a quota" : "Change a quota",
        action: "Set",
        content: [
            isNew
                ? field("Prefix", {
                      name: "prefix",
                      value: toText(fromBase64(quota.prefix)) ?? "",
                      required: true,
                  })
                : h("p", {}, name(fromBase64(quota.prefix))),
            field("Size, such as 100 MiB", {
                name: "bytes",
                value: quota.bytes ? exactSize(quota.bytes) : "",
                placeholder: "no limit",
            }),
            field("Number of keys", {
                name: "keys",
                value: quota.keys ?? "",
                inputmode: "numeric",
                pattern: "[0-9]*",
                placeholder: "no limit",
            }),
            field("Size of the history", {
                name: "history",
                value: quota.history_bytes ? exactSize(quota.history_bytes) : "",
                placeholder: "no limit",
            }),
        ],
        work: (form) => {
            const [bytes, history] = ["bytes", "history"].map((name) => {
                const bytes = parseSize(String(form.get(name)).trim() || "0");
                if (bytes === null) {
                    throw new Error("Write the size as a number with a unit, such as 100 MiB.");
                }
                return String(bytes);
            });
            // The prefix of a quota that exists may be binary.
            const prefix = isNew ? toBase64(fromText(String(form.get("prefix")))) : quota.prefix;
            return call("/etcdrs/v1/limits/set", {
                limits: {
                    quota: { prefix, bytes, keys: String(form.get("keys") || 0) },
                    history_bytes: history,
                },
            });
        },
    });
}

/** @param {Uint8Array} prefix */
function remove(prefix) {
    return ask({
        title: "Remove this quota?",
        action: "Remove",
        danger: true,
        content: [h("p", {}, name(prefix))],
        work: () => call("/etcdrs/v1/quota/remove", { prefix: toBase64(prefix) }),
    });
}
