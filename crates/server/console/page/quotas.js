// Limits for the keys, bytes and history below a prefix.

import { call } from "./api.js";
import { equal, fromBase64, shown, toBase64 } from "./bytes.js";
import { confirmChange } from "./confirm.js";
import { bytesField, field, Outdated } from "./dialog.js";
import { gauge, h, name, table } from "./dom.js";
import { offerToRoot } from "./rights.js";
import { link } from "./route.js";
import { settings } from "./settings.js";
import { count, exactSize, parseSize, plural, size } from "./units.js";
import { follow } from "./view.js";

/** @typedef {{prefix?: string, bytes?: string, keys?: string, bytes_used?: string, keys_used?: string,
 *     history_bytes?: string, history_bytes_used?: string}} Quota */

/** The limits of a quota, each with its field in the form. */
const LIMITS = /** @type {const} */ ([
    { name: "bytes", label: "Size, such as 100 MiB", isSize: true },
    { name: "keys", label: "Number of keys", isSize: false },
    { name: "history_bytes", label: "Size of the history", isSize: true },
]);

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
            offerToRoot(h("button", { type: "button", click: () => set(null, {}) }, "Set a quota")),
        ),
        h(
            "p",
            "quiet",
            "A quota limits the keys below a prefix. Writes beyond it are refused; deletes are not. A full history refuses puts until it is compacted.",
        ),
        content,
    );
    let wanted = settings.write && parameters.get("for");
    const read = async () => {
        const quotas = await list(signal);
        if (wanted && !signal.aborted) {
            // The Back and Forward buttons must not open the dialog again.
            history.replaceState(null, "", link("quotas"));
            set(wanted, find(quotas, wanted));
            wanted = false;
        }
        return quotas;
    };
    follow(content, signal, 2, read, (/** @type {Quota[]} */ quotas) =>
        quotas.length === 0
            ? h("p", "quiet", "There are no quotas.")
            : table(
                  ["Prefix", "#Size", "", "#Keys", "", "#History", "", ...(settings.write ? [""] : [])],
                  quotas.map(row),
                  "Quotas",
              ),
    );
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Quota[]>}
 */
async function list(signal) {
    const { limits = [] } = await call("/etcdrs/v1/limits/list", {}, signal);
    return limits.map((/** @type {any} */ { quota, ...history }) => ({ ...quota, ...history }));
}

/**
 * The quota of a prefix; it has no limits if there is none.
 * @param {Quota[]} quotas
 * @param {Uint8Array} prefix
 * @returns {Quota}
 */
function find(quotas, prefix) {
    return quotas.find((quota) => equal(fromBase64(quota.prefix), prefix)) ?? {};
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
                offerToRoot(
                    h(
                        "button",
                        {
                            type: "button",
                            "aria-label": `Change the quota of ${shown(prefix)}`,
                            click: () => set(prefix, quota),
                        },
                        "Change",
                    ),
                ),
                offerToRoot(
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

/**
 * Asks for the limits of a prefix. The member replaces all of them at once, so the form must have shown the present ones.
 * @param {Uint8Array | null} known null if the user types the prefix
 * @param {Quota} quota the limits that the form shows
 */
function set(known, quota) {
    const fields = LIMITS.map((limit) => {
        const digits = limit.isSize ? {} : { inputmode: "numeric", pattern: "[0-9]*" };
        const element = field(limit.label, { name: limit.name, placeholder: "no limit", ...digits });
        const input = /** @type {HTMLInputElement} */ (element.control);
        // A field that the user has not edited follows its default.
        const show = () => {
            const value = quota[limit.name] ?? "";
            input.defaultValue = value && limit.isSize ? exactSize(value) : value;
        };
        const read = () => {
            if (input.value === input.defaultValue) {
                return quota[limit.name] ?? "0";
            }
            const text = input.value.trim();
            return text === "" ? "0" : parseLimit(text, limit.isSize);
        };
        show();
        return { element, show, read };
    });
    const typed = bytesField("Prefix", new Uint8Array(), { name: "prefix", required: true });
    return confirmChange({
        title: quota.prefix ? "Change a quota" : "Set a quota",
        action: "Set",
        content: [known ? h("p", {}, name(known)) : typed.element, ...fields.map(({ element }) => element)],
        work: async (_, closed) => {
            const prefix = known ?? typed.read();
            const wanted = fields.map(({ read }) => read());
            const now = find(await list(closed), prefix);
            if (LIMITS.some(({ name }) => now[name] !== quota[name])) {
                // An earlier attempt without a response may have had this result.
                if (LIMITS.every(({ name }, at) => (now[name] ?? "0") === wanted[at])) {
                    return;
                }
                quota = now;
                fields.forEach(({ show }) => show());
                throw new Outdated(
                    `Nothing was set, because the prefix now has ${described(now)}. Check the form, and confirm again.`,
                );
            }
            if (wanted.every((limit) => limit === "0")) {
                throw new Error("A quota needs at least one limit.");
            }
            const [bytes, keys, history_bytes] = wanted;
            const limits = { quota: { prefix: toBase64(prefix), bytes, keys }, history_bytes };
            await call("/etcdrs/v1/limits/set", { limits });
        },
    });
}

/**
 * Returns a limit as the API wants it. The member would take a zero for no limit.
 * @param {string} text
 * @param {boolean} isSize
 */
function parseLimit(text, isSize) {
    const value = isSize ? parseSize(text) : Number(text);
    if (value === null) {
        throw new Error("Write the size as a number with a unit, such as 100 MiB.");
    }
    if (value < 1) {
        throw new Error(
            `A limit must be at least 1 ${isSize ? "byte" : "key"}. For no limit, leave its field empty.`,
        );
    }
    if (value >= 2 ** 63) {
        throw new Error(
            `The ${isSize ? "size" : "number of keys"} is too large. For no limit, leave its field empty.`,
        );
    }
    return String(BigInt(value));
}

/** @param {Quota} quota */
function described({ bytes, keys, history_bytes: history }) {
    const limits = [
        bytes && size(bytes),
        keys && plural(keys, "key"),
        history && `${size(history)} of history`,
    ];
    return limits.some(Boolean) ? `a quota of ${limits.filter(Boolean).join(", ")}` : "no quota";
}

/** @param {Uint8Array} prefix */
function remove(prefix) {
    return confirmChange({
        title: "Remove this quota?",
        action: "Remove",
        danger: true,
        content: [h("p", {}, name(prefix))],
        work: async (_, closed) => {
            // An earlier attempt without a response may have removed it.
            if ((await list(closed)).some((quota) => equal(fromBase64(quota.prefix), prefix))) {
                await call("/etcdrs/v1/quota/remove", { prefix: toBase64(prefix) });
            }
        },
    });
}
