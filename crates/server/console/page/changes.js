// Changes keys. Each change is a transaction that fails if the keys are not what the dialog has shown. The dialog then
// shows what they are now, and the user can confirm again.

import { call, entry } from "./api.js";
import { equal, fromShown, fromText, range, toBase64, toPlainText, toText } from "./bytes.js";
import { confirmChange } from "./confirm.js";
import { bytesField, field, notify, Outdated } from "./dialog.js";
import { h, name } from "./dom.js";
import { plural } from "./units.js";
import { showDifference, showValue } from "./value.js";

/** @typedef {import("./api.js").Entry} Entry */

/** The event after this page has changed keys, or has found them changed. */
export const CHANGED = "changed";

function tell() {
    document.dispatchEvent(new Event(CHANGED));
}

/**
 * Puts or deletes a key if its last change is the expected one. Otherwise returns the key as it is now. A key that
 * has the wanted state counts as done, because an earlier attempt without a response may have had this result.
 * @param {Uint8Array} bytes
 * @param {Entry | null} expected null for a key that does not exist
 * @param {Uint8Array | null} value null deletes the key
 * @returns {Promise<{isDone: boolean, now: Entry | null}>}
 */
async function change(bytes, expected, value) {
    const key = toBase64(bytes);
    // A key that exists keeps its lease.
    const operation = value
        ? { request_put: { key, value: toBase64(value), ignore_lease: expected !== null } }
        : { request_delete_range: { key } };
    const answer = await call("/v3/kv/txn", {
        compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: expected?.revision ?? "0" }],
        success: [operation],
        failure: [{ request_range: { key } }],
    });
    tell();
    const kv = answer.responses[0].response_range?.kvs?.[0];
    const now = kv ? entry(kv) : null;
    return { isDone: answer.succeeded || (now && value ? equal(now.value, value) : !now && !value), now };
}

/**
 * Returns a function that puts a value, or deletes the key for null. After a conflict it expects what it has shown.
 * @param {Uint8Array} key
 * @param {Entry | null} expected
 */
function writer(key, expected) {
    /** @param {Uint8Array | null} value */
    return async (value) => {
        const { isDone, now } = await change(key, expected, value);
        if (isDone) {
            return;
        }
        const losesLease = hasLease(expected) && !hasLease(now);
        expected = now;
        const conflict = `The key was ${now ? "changed" : "deleted"} in the meantime. Nothing was written.`;
        if (!now) {
            throw new Outdated(
                losesLease
                    ? `${conflict} Its lease may have ended. Confirm again to create the key without a lease.`
                    : `${conflict} Confirm again to create the key.`,
            );
        }
        const details = h(
            "div",
            "part",
            value && losesLease && h("p", {}, "The key no longer has a lease, and will not expire."),
            h("h3", {}, `${value ? "Your change to" : "The value of"} revision ${now.revision}`),
            value ? showDifference(now.value, value, "before") : showValue(now.value),
        );
        throw new Outdated(`${conflict} Confirm again to ${value ? "replace" : "delete"} this value.`, {
            details,
        });
    };
}

/** @param {Entry | null} entry */
function hasLease(entry) {
    return entry !== null && entry.lease !== "0";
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
    const key = bytesField("Key", prefix, { name: "key", required: true });
    const isDone = await confirmChange({
        title: "New key",
        action: "Create",
        content: [key.element, valueField("")],
        work: async (form) => {
            if (!(await change(key.read(), null, fromText(unix(form)))).isDone) {
                throw new Error("The key exists already. Nothing was written.");
            }
        },
    });
    return isDone ? key.read() : null;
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
    const text = toPlainText(value);
    if (text === null) {
        return "A binary value cannot be edited here.";
    }
    return text.includes("\r") ? "A value with carriage returns cannot be edited here." : "";
}

/** @param {Entry} entry */
export function edit(entry) {
    const write = writer(entry.key, entry);
    return confirmChange({
        title: "Edit the value",
        action: "Save",
        content: [h("p", {}, name(entry.key)), valueField(toText(entry.value) ?? "")],
        work: (form) => write(fromText(unix(form))),
    });
}

/**
 * Writes an old value back.
 * @param {Entry} old
 * @param {Entry | null} now
 */
export async function restore(old, now) {
    const write = writer(old.key, now);
    const isDone = await confirmChange({
        title: `Restore the value of revision ${old.revision}?`,
        action: "Restore",
        content: [
            h("p", {}, name(old.key)),
            hasLease(old) &&
                !hasLease(now) &&
                h("p", {}, "That revision had a lease. The restored key has none, and will not expire."),
        ],
        work: () => write(old.value),
    });
    if (isDone) {
        notify(`Restored the value of revision ${old.revision}.`);
    }
}

/** @param {Entry} entry */
export function remove(entry) {
    const write = writer(entry.key, entry);
    return confirmChange({
        title: "Delete this key?",
        action: "Delete",
        danger: true,
        content: [h("p", {}, name(entry.key))],
        work: () => write(null),
    });
}

/**
 * Deletes all keys with a prefix, after the user has seen their number and typed the prefix.
 * @param {Uint8Array} prefix
 */
export async function removePrefix(prefix) {
    const keys = range(prefix);
    const counting = { ...keys, count_only: true };
    const { count, header } = await call("/v3/kv/range", counting);
    if (!count) {
        return notify("There are no keys to delete.");
    }
    /** The revision of the number that the dialog shows. */
    let counted = BigInt(header.revision);
    /** @param {string} count */
    const labels = (count) => ({
        title: `Delete ${plural(count, "key")}?`,
        action: `Delete ${plural(count, "key")}`,
    });
    // Without this choice, a client that keeps writing keys would prevent the deletion for ever.
    const details = h(
        "label",
        {},
        h("input", { type: "checkbox", name: "later" }),
        " Also delete keys that are added or changed from now on",
    );
    const which =
        prefix.length === 0
            ? ["These are all keys of the cluster."]
            : ["All keys that begin with ", name(prefix), " will be deleted."];
    const expected = prefix.length === 0 ? fromText("all keys") : prefix;
    const label = prefix.length === 0 ? "Type “all keys” to confirm" : "Type the prefix to confirm";
    let deleted = "0";
    const isDone = await confirmChange({
        ...labels(count),
        danger: true,
        content: [h("p", {}, ...which), field(label, { name: "typed", autocapitalize: "off" })],
        isReady: (form) => equal(fromShown(String(form.get("typed"))), expected),
        work: async (form) => {
            const noneIsNewer = {
                ...keys,
                target: "MOD",
                result: "LESS",
                mod_revision: String(counted + 1n),
            };
            const answer = await call("/v3/kv/txn", {
                compare: form.has("later") ? [] : [noneIsNewer],
                success: [{ request_delete_range: keys }],
                failure: [{ request_range: counting }],
            });
            tell();
            const [response] = answer.responses;
            if (!answer.succeeded) {
                counted = BigInt(answer.header.revision);
                const now = { ...labels(response.response_range.count), details };
                throw new Outdated("Keys were added or changed in the meantime. Nothing was deleted.", now);
            }
            deleted = response.response_delete_range.deleted ?? "0";
        },
    });
    if (isDone) {
        notify(deleted === "0" ? "The keys are deleted already." : `Deleted ${plural(deleted, "key")}.`);
    }
}
