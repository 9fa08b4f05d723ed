// An object that Kubernetes has stored as protobuf, as a tree of fields with one field in each line.
//
// The value is a mark and a runtime.Unknown, which has the type and the encoded object. The metadata, and the data
// of ConfigMaps and Secrets, are shown by name. Other fields are shown by number, and their content decides whether
// they are text, a message or bytes. `etcd-rs-ctl history` writes the same tree.

import { escaped as escapedBytes, hex, startsWith, toText } from "./bytes.js";
import { fields, first } from "./fields.js";

/** @typedef {import("./fields.js").Field} Field */
/** The names of the known fields of a message, and what they contain if it is not text or a number.
 * @typedef {{[number: number]: [string, ("time" | "map" | Schema)?]}} Schema */

const MARK = new Uint8Array([0x6b, 0x38, 0x73, 0]);
const NONE = new Uint8Array();
/** Messages at this depth are shown as bytes, which bounds the stack and the indentation. */
const DEPTH_MAX = 20;
/** The number of bytes in a line of hexadecimal digits. */
const LINE_BYTES = 32;
/** Characters that are escaped, and the short forms of some. */
const HIDDEN = /(?![ \t])[\p{C}\p{Z}]/gu;
/** @type {Record<string, string>} */
const ESCAPES = { "\r": "\\r", "\t": "\\t", '"': '\\"', "\\": "\\\\" };

/** @type {Schema} */
const OWNER = {
    1: ["kind"],
    3: ["name"],
    4: ["uid"],
    5: ["apiVersion"],
    6: ["controller"],
    7: ["blockOwnerDeletion"],
};
/** @type {Schema} */
const MANAGER = {
    1: ["manager"],
    2: ["operation"],
    3: ["apiVersion"],
    4: ["time", "time"],
    6: ["fieldsType"],
    7: ["fieldsV1", { 1: ["raw"] }],
    8: ["subresource"],
};
/** @type {Schema} */
const METADATA = {
    1: ["name"],
    2: ["generateName"],
    3: ["namespace"],
    4: ["selfLink"],
    5: ["uid"],
    6: ["resourceVersion"],
    7: ["generation"],
    8: ["creationTimestamp", "time"],
    9: ["deletionTimestamp", "time"],
    10: ["deletionGracePeriodSeconds"],
    11: ["labels", "map"],
    12: ["annotations", "map"],
    13: ["ownerReferences", OWNER],
    14: ["finalizers"],
    15: ["clusterName"],
    17: ["managedFields", MANAGER],
};
/** @type {Schema} */
const TYPE = { 1: ["apiVersion"], 2: ["kind"] };
/** @type {Schema} */
const OBJECT = { 1: ["metadata", METADATA] };
/** @type {Map<string, Schema>} */
const KINDS = new Map([
    ["v1 ConfigMap", /** @type {Schema} */ ({ ...OBJECT, 2: ["data", "map"], 3: ["binaryData", "map"] })],
    ["v1 Secret", { ...OBJECT, 2: ["data", "map"], 3: ["type"] }],
]);

/**
 * Returns null if the value is not such an object.
 * @param {Uint8Array} value
 */
export function kubernetes(value) {
    const envelope = startsWith(value, MARK) ? fields(value.subarray(MARK.length)) : null;
    const [type, object] = [1, 2].map((number) => fields(first(envelope, number)));
    if (!type || !object) {
        return null;
    }
    const meta = fields(first(object, 1));
    /** @param {Field[] | null} message @param {number} number */
    const text = (message, number) => escapedBytes(first(message, number) ?? NONE);
    const [version, kind] = [text(type, 1), text(type, 2)];
    return {
        version,
        kind,
        name: [text(meta, 3), text(meta, 1)].filter(Boolean).join("/"),
        size: first(envelope, 2)?.length ?? 0,
        tree() {
            const tree = new FieldTree();
            tree.message(0, type, TYPE);
            tree.message(0, object, KINDS.get(`${version} ${kind}`) ?? OBJECT);
            return tree.lines.join("\n");
        },
    };
}

class FieldTree {
    /** @type {string[]} */
    lines = [];

    /** @param {number} depth @param {string} text */
    line(depth, text) {
        this.lines.push("  ".repeat(depth) + text);
    }

    /** @param {number} depth @param {Field[]} fields @param {Schema} schema */
    message(depth, fields, schema) {
        fields.forEach(({ number, value }, at) => {
            const [name, shape] = schema[number] ?? [String(number)];
            if (typeof value === "bigint") {
                this.line(depth, `${name}: ${value}`);
            } else if (!schema[number]) {
                // Many short texts are valid messages, too. A newline is the tag of a message's first field.
                if (value[0] !== 0x0a && plainText(value) !== null) {
                    this.leaf(depth, name, value);
                } else {
                    this.nested(depth, name, value, {});
                }
            } else if (shape === "map") {
                if (fields[at - 1]?.number !== number) {
                    this.line(depth, `${name}:`);
                }
                this.entry(depth + 1, value);
            } else if (value.length === 0) {
                // Kubernetes also writes the fields that are not set.
            } else if (shape === "time") {
                this.time(depth, name, value);
            } else if (shape) {
                this.nested(depth, name, value, shape);
            } else {
                this.leaf(depth, name, value);
            }
        });
    }

    /**
     * Writes a message, or a leaf if the bytes are no message.
     * @param {number} depth @param {string} name @param {Uint8Array} bytes @param {Schema} schema
     */
    nested(depth, name, bytes, schema) {
        const inner = depth < DEPTH_MAX ? fields(bytes) : null;
        if (inner) {
            this.line(depth, `${name}:`);
            this.message(depth + 1, inner, schema);
        } else {
            this.leaf(depth, name, bytes);
        }
    }

    /** @param {number} depth @param {Uint8Array} bytes */
    entry(depth, bytes) {
        const entry = fields(bytes);
        const key = first(entry, 1);
        this.leaf(depth, key ? escapedBytes(key) : "?", key ? (first(entry, 2) ?? NONE) : bytes);
    }

    /**
     * Writes a meta.v1.Time, which has whole seconds.
     * @param {number} depth @param {string} name @param {Uint8Array} bytes
     */
    time(depth, name, bytes) {
        const [seconds, ...rest] = fields(bytes) ?? [];
        const isWhole = seconds?.number === 1 && rest.every(({ value }) => value === 0n);
        const date = new Date(
            isWhole && typeof seconds.value === "bigint" ? Number(seconds.value) * 1000 : NaN,
        );
        if (Number.isNaN(date.getTime())) {
            this.nested(depth, name, bytes, {});
        } else {
            this.line(depth, `${name}: ${date.toISOString().replace(".000", "")}`);
        }
    }

    /**
     * Writes text or bytes. Long content has several lines, so that a diff shows only the part that changed.
     * @param {number} depth @param {string} name @param {Uint8Array} bytes
     */
    leaf(depth, name, bytes) {
        const text = plainText(bytes);
        if (text === null) {
            this.line(depth, `${name}: (binary)`);
            for (let at = 0; at < bytes.length; at += LINE_BYTES) {
                this.line(depth + 1, Array.from(bytes.subarray(at, at + LINE_BYTES), hex).join(""));
            }
        } else if (text.includes("\n")) {
            // As in YAML, the dash means that the text does not end with a newline.
            this.line(depth, `${name}: ${text.endsWith("\n") ? "|" : "|-"}`);
            for (const line of text.replace(/\n$/, "").split("\n")) {
                this.line(depth + 1, line.replace(HIDDEN, escaped));
            }
        } else {
            this.line(depth, `${name}: "${text.replace(/["\\\t]/g, escaped).replace(HIDDEN, escaped)}"`);
        }
    }
}

/**
 * The bytes as text, if they are UTF-8 and have no control characters other than white space.
 * @param {Uint8Array} bytes
 */
function plainText(bytes) {
    const isControl = (/** @type {number} */ byte) =>
        byte === 0x7f || (byte < 0x20 && ![9, 10, 13].includes(byte));
    return bytes.some(isControl) ? null : toText(bytes);
}

/** @param {string} character */
function escaped(character) {
    const code = (character.codePointAt(0) ?? 0).toString(16);
    return (
        ESCAPES[character] ??
        (code.length <= 4 ? `\\u${code.padStart(4, "0")}` : `\\U${code.padStart(8, "0")}`)
    );
}
