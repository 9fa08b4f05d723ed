// Changes keys. Each change of a single key is a transaction that fails if the key is not what the page has
// shown.

import { call } from "./api.js";
import { fromText, range, shown, toBase64, toText } from "./bytes.js";
import { ask, field, notify } from "./dialog.js";
import { h, name } from "./dom.js";
import { plural } from "./units.js";

/** @typedef {import("./api.js").Entry} Entry */

/** The event after each change that this page has made. */
export const CHANGED = "changed";

function tell() {
    document.dispatchEvent(new Event(CHANGED));
}

/**
 * @param {Uint8Array} key
 * @param {string} revision the last change of the key that the page knows; 0 for a key that does not exist
 * @param {object} operation
 */
async function change(key, revision, operation) {
    const compare = [{ key: toBase64(key), target: "MOD", result: "EQUAL", mod_revision: revision }];
    const answer = await call("/v3/kv/txn", { compare, success: [operation] });
    if (!answer.succeeded) {
        throw new Error(
            revision === "0"
                ? "The key exists already. Nothing was written."
                : "The key was changed in the meantime. Nothing was written.",
        );
    }
    tell();
}

/**
 * @param {Uint8Array} key
 * @param {Uint8Array} value
 * @param {string} revision
 */
function put(key, value, revision) {
    // A key that exists keeps its lease.
    return change(key, revision, {
        request_put: { key: toBase64(key), value: toBase64(value), ignore_lease: revision !== "0" },
    });
}

/** @param {string} value */
function valueField(value) {
    return h(
        "label",
        "field",
        h("span", {}, "Value"),
        h("textarea", { name: "value", rows: 12, spellcheck: "false", dir: "auto" }, value),
    );
}

/**
 * Asks for a new key. Returns it when it is written.
 * @param {Uint8Array} prefix
 */
export async function create(prefix) {
    let key = prefix;
    const isDone = await ask({
        title: "New key",
        action: "Create",
        content: [field("Key", { name: "key", value: toText(prefix) ?? "", required: true }), valueField("")],
        work: (form) => {
            key = fromText(String(form.get("key")));
            return put(key, fromText(unix(form)), "0");
        },
    });
    return isDone ? key : null;
}

/**
 * The value as it was typed. Forms end lines as Windows does.
 * @param {FormData} form
 */
function unix(form) {
    return String(form.get("value")).replaceAll("\r\n", "\n");
}

/**
 * Returns why a value cannot be edited as text, or an empty string.
 * @param {Uint8Array} value
 */
export function notEditable(value) {
    const text = toText(value);
    if (text === null) {
        return "A binary value cannot be edited here.";
    }
    return text.includes("\r") ? "A value with carriage returns cannot be edited here." : "";
}

/** @param {Entry} entry */
export function edit(entry) {
    return ask({
        title: "Edit the value",
        action: "Save",
        content: [h("p", {}, name(entry.key)), valueField(toText(entry.value) ?? "")],
        work: (form) => put(entry.key, fromText(unix(form)), entry.revision),
    });
}

/**
 * Writes an old value back.
 * @param {Entry} old
 * @param {string} revision
 */
export async function restore(old, revision) {
    const isDone = await ask({
        title: `Restore the value of revision ${old.revision}?`,
        action: "Restore",
        content: [h("p", {}, name(old.key))],
        work: () => put(old.key, old.value, revision),
    });
    if (isDone) {
        notify(`Restored the value of revision ${old.revision}.`);
    }
}

/** @param {Entry} entry */
export function remove(entry) {
    return ask({
        title: "Delete this key?",
        action: "Delete",
        danger: true,
        content: [h("p", {}, name(entry.key))],
        work: () => change(entry.key, entry.revision, { request_delete_range: { key: toBase64(entry.key) } }),
    });
}

/**
 * Deletes all keys with a prefix, after the user has seen their number and typed the prefix.
 * @param {Uint8Array} prefix
 */
export async function removePrefix(prefix) {
    const { count } = await call("/v3/kv/range", { ...range(prefix), count_only: true });
    if (!count) {
        return notify("There are no keys to delete.");
    }
    const keys = plural(count, "key");
    const which =
        prefix.length === 0
            ? ["These are all keys of the cluster."]
            : ["All keys that begin with ", name(prefix), " will be deleted."];
    // The escapes of hidden characters can be typed.
    const expected = prefix.length === 0 ? "all keys" : shown(prefix);
    const label = prefix.length === 0 ? "Type “all keys” to confirm" : "Type the prefix to confirm";
    let deleted = "0";
    const isDone = await ask({
        title: `Delete ${keys}?`,
        action: `Delete ${keys}`,
        danger: true,
        content: [h("p", {}, ...which), field(label, { name: "typed", autocapitalize: "off" })],
        isReady: (form) => form.get("typed") === expected,
        work: async () => {
            deleted = (await call("/v3/kv/deleterange", range(prefix))).deleted ?? "0";
            tell();
        },
    });
    if (isDone) {
        notify(`Deleted ${plural(deleted, "key")}.`);
    }
}
