// An object that Kubernetes has stored as protobuf, as a tree of fields with one field in each line.
//
// The value is a mark and a runtime.Unknown, which has the type and the encoded object. A field that the table lacks is
// shown by its number, and its content decides whether it is text, a message or bytes. `etcd-rs-ctl history` writes the
// same tree.

import { escaped as escapedBytes, fromText, hex, startsWith, toText } from "./bytes.js";
import { fields, first, integer } from "./fields.js";
import { MESSAGES } from "./kubernetes-fields.js";

/** @typedef {import("./fields.js").Field} Field */

const MARK = new Uint8Array([0x6b, 0x38, 0x73, 0]);
/** An encrypted value begins with this mark, and then has `PROVIDER:VERSION:KEY_NAME:`. */
const ENCRYPTED = fromText("k8s:enc:");
const TIMES = ["meta.v1.Time", "meta.v1.MicroTime"];
const NONE = new Uint8Array();
/** Messages at this depth are shown as bytes, which bounds the stack and the indentation. */
const DEPTH_MAX = 20;
/** The number of bytes in a line of hexadecimal digits. */
const LINE_BYTES = 32;
/** Characters that are escaped, and the short forms of some. */
const HIDDEN = /(?![ \t])[\p{C}\p{Z}]/gu;
/** @type {Record<string, string>} */
const ESCAPES = { "\r": "\\r", "\t": "\\t", '"': '\\"', "\\": "\\\\" };

/**
 * The provider and the name of the key of an encrypted value. Returns null for other values.
 * @param {Uint8Array} value
 */
export function encryption(value) {
    let colons = 0;
    const rest = startsWith(value, ENCRYPTED) ? value.subarray(ENCRYPTED.length) : NONE;
    const end = rest.findIndex((byte) => byte === 0x3a && ++colons === 3);
    return end < 0 ? null : escapedBytes(rest.subarray(0, end));
}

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
            tree.message(0, type, "runtime.TypeMeta");
            tree.message(0, object, typeOfKind(version, kind));
            return tree.lines.join("\n");
        },
    };
}

/**
 * Of other kinds than the stable ones, only the metadata is known.
 * @param {string} version @param {string} kind
 */
function typeOfKind(version, kind) {
    // The table has `rbac.v1` for `rbac.authorization.k8s.io/v1`.
    const group = version.includes("/")
        ? version.replace(/((\.[^/]*)?\.k8s\.io)?\//, ".")
        : `core.${version}`;
    return `${group}.${kind}` in MESSAGES ? `${group}.${kind}` : "meta.v1.PartialObjectMetadata";
}

class FieldTree {
    /** @type {string[]} */
    lines = [];

    /** @param {number} depth @param {string} text */
    line(depth, text) {
        this.lines.push("  ".repeat(depth) + text);
    }

    /** @param {number} depth @param {Field[]} fields @param {string} messageType */
    message(depth, fields, messageType) {
        fields.forEach(({ number, value }, at) => {
            const known = MESSAGES[messageType]?.[number];
            const [name, type = "", label] = known ?? [String(number)];
            if (typeof value === "bigint") {
                this.line(depth, `${name}: ${type === "bool" ? value !== 0n : value}`);
            } else if (label === "map") {
                if (fields[at - 1]?.number !== number) {
                    this.line(depth, `${name}:`);
                }
                this.entry(depth + 1, value, type);
            } else if (!known && (value[0] === 0x0a || plainText(value) === null)) {
                // Many short texts are valid messages, too. A newline is the tag of a message's first field.
                this.nested(depth, name, value, "");
            } else if (value.length === 0 && known && !label && (!type || TIMES.includes(type))) {
                // Kubernetes also writes the texts and times that are not set.
            } else {
                this.value(depth, name, value, type);
            }
        });
    }

    /** @param {number} depth @param {string} name @param {Uint8Array} bytes @param {string} type */
    value(depth, name, bytes, type) {
        const inner = type ? fields(bytes) : null;
        const text = inner && oneLine(inner, type);
        if (text) {
            this.line(depth, `${name}: ${text}`);
        } else if (type) {
            this.nested(depth, name, bytes, type);
        } else {
            this.leaf(depth, name, bytes);
        }
    }

    /**
     * Writes a message, or a leaf if the bytes are no message.
     * @param {number} depth @param {string} name @param {Uint8Array} bytes @param {string} type
     */
    nested(depth, name, bytes, type) {
        const inner = depth < DEPTH_MAX ? fields(bytes) : null;
        if (inner) {
            this.line(depth, `${name}:`);
            this.message(depth + 1, inner, type);
        } else {
            this.leaf(depth, name, bytes);
        }
    }

    /** @param {number} depth @param {Uint8Array} bytes @param {string} type */
    entry(depth, bytes, type) {
        const entry = fields(bytes);
        const key = first(entry, 1);
        if (key) {
            this.value(depth, escapedBytes(key), first(entry, 2) ?? NONE, type);
        } else {
            this.leaf(depth, "?", bytes);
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
            this.line(depth, `${name}: ${quoted(text)}`);
        }
    }
}

/**
 * The short form of a message that a manifest has in one line.
 * @param {Field[]} fields @param {string} type
 */
function oneLine(fields, type) {
    if (fields.length === 0) {
        // An empty selector differs from a missing one: it selects everything.
        return "{}";
    } else if (TIMES.includes(type)) {
        const date = new Date(Number(integer(fields, 1)) * 1000);
        const nanos = integer(fields, 2);
        const fraction = `.${String(nanos).padStart(9, "0")}`.replace(/\.?0*$/, "");
        const isValid = !Number.isNaN(date.getTime()) && nanos >= 0n && nanos < 1_000_000_000n;
        return isValid ? date.toISOString().replace(".000", fraction) : null;
    } else if (type === "intstr.IntOrString" && integer(fields, 1) === 0n) {
        return String(integer(fields, 2));
    }
    const bytes = first(fields, { "resource.Quantity": 1, "intstr.IntOrString": 3 }[type] ?? 0);
    const text = bytes ? plainText(bytes) : null;
    return text === null ? null : quoted(text);
}

/** @param {string} text */
function quoted(text) {
    return `"${text.replace(/["\\\t]/g, escaped).replace(HIDDEN, escaped)}"`;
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
