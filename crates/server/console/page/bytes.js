// Keys and values are bytes. The API's JSON has them in base64, links in percent-encoding, and people read
// them as text with escapes.

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @param {string | undefined} base64 */
export function fromBase64(base64) {
    const binary = atob(base64 ?? "");
    const bytes = new Uint8Array(binary.length);
    for (let at = 0; at < binary.length; at++) {
        bytes[at] = binary.charCodeAt(at);
    }
    return bytes;
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
    let binary = "";
    // A call has a limited number of arguments.
    for (let at = 0; at < bytes.length; at += 0x8000) {
        binary += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
    }
    return btoa(binary);
}

/** @param {string} text */
export function fromText(text) {
    return new TextEncoder().encode(text);
}

/**
 * Returns null if the bytes are not UTF-8.
 * @param {Uint8Array} bytes
 */
export function toText(bytes) {
    try {
        return UTF8.decode(bytes);
    } catch {
        return null;
    }
}

/**
 * Returns null if the bytes are not UTF-8, or have control characters other than tabs and line ends. A browser
 * draws nothing for those.
 * @param {Uint8Array} bytes
 */
export function toPlainText(bytes) {
    const text = toText(bytes);
    return text === null || /(?![\t\n\r])\p{Cc}/u.test(text) ? null : text;
}

/** Characters that are invisible, or change how the text around them is shown. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Co}\p{Cn}\u2028\u2029]/gu;
/** Characters that look like a blank or like nothing, and blanks that cannot be counted. */
const BLANK = /(?! )[\p{Zs}\p{Default_Ignorable_Code_Point}]|^ | $| (?= )|(?<= ) /gu;
/** An escape of a byte or a character. Any other backslash stands for itself. */
const ESCAPE = /\\(x[\da-fA-F]{2}|u\{(?:10|[\da-fA-F])?[\da-fA-F]{1,4}\})/g;

/** @param {string} character */
function escapeOf(character) {
    return character === " " ? "\\x20" : `\\u{${(character.codePointAt(0) ?? 0).toString(16)}}`;
}

/**
 * Bytes in one line. Hidden characters, bytes that are not UTF-8, and backslashes that look like an escape are escaped.
 * @param {Uint8Array} bytes
 */
export function escaped(bytes) {
    const text = toText(bytes);
    if (text !== null) {
        return text.replace(ESCAPE, "\\x5c$1").replace(HIDDEN, escapeOf);
    }
    return Array.from(bytes, (byte) => String.fromCharCode(byte))
        .join("")
        .replace(ESCAPE, "\\x5c$1")
        .replace(/[^ -~]/g, (found) => `\\x${hex(found.charCodeAt(0))}`);
}

/**
 * A key or another name, as people can tell it from all others: as `escaped`, and with visible blanks.
 * @param {Uint8Array} bytes
 */
export function shown(bytes) {
    return escaped(bytes).replace(BLANK, escapeOf);
}

/**
 * The reverse of `shown`.
 * @param {string} text
 */
export function fromShown(text) {
    // Every second part is an escape without its backslash.
    const parts = text.split(ESCAPE).map((part, at) => {
        if (at % 2 === 0) {
            return fromText(part);
        }
        const code = parseInt(part.replace(/^x|^u\{/, ""), 16);
        return part.startsWith("x") ? [code] : fromText(String.fromCodePoint(code));
    });
    return new Uint8Array(parts.flatMap((part) => [...part]));
}

/**
 * A line of a value, with escapes for its hidden characters and for the white space at its end.
 * @param {string} line
 */
export function shownLine(line) {
    const end = line.trimEnd().length;
    const text = line.slice(0, end).replace(HIDDEN, (found) => (found === "\t" ? found : escapeOf(found)));
    return text + Array.from(line.slice(end), escapeOf).join("");
}

/** @param {number} byte */
export function hex(byte) {
    return byte.toString(16).padStart(2, "0");
}

/**
 * For links. All bytes survive, and usual keys stay readable.
 * @param {Uint8Array} bytes
 */
export function toPercent(bytes) {
    return Array.from(bytes, (byte) => {
        const character = String.fromCharCode(byte);
        return /[\w./:~-]/.test(character) ? character : `%${hex(byte)}`;
    }).join("");
}

/** @param {string} text */
export function fromPercent(text) {
    const bytes = [];
    const encoded = fromText(text);
    for (let at = 0; at < encoded.length; at++) {
        const code = encoded[at] === 0x25 ? String.fromCharCode(...encoded.subarray(at + 1, at + 3)) : "";
        if (/^[\da-f]{2}$/i.test(code)) {
            bytes.push(parseInt(code, 16));
            at += 2;
        } else {
            bytes.push(encoded[at]);
        }
    }
    return new Uint8Array(bytes);
}

/**
 * Where the keys with a prefix end, as the API wants it.
 * @param {Uint8Array} prefix
 */
export function prefixEnd(prefix) {
    let length = prefix.length;
    while (length > 0 && prefix[length - 1] === 0xff) {
        length--;
    }
    if (length === 0) {
        return new Uint8Array(1);
    }
    const end = prefix.slice(0, length);
    end[length - 1]++;
    return end;
}

/**
 * The request fields for all keys with a prefix.
 * @param {Uint8Array} prefix
 */
export function range(prefix) {
    const key = prefix.length === 0 ? new Uint8Array(1) : prefix;
    return { key: toBase64(key), range_end: toBase64(prefixEnd(prefix)) };
}

/**
 * @param {Uint8Array} a
 * @param {Uint8Array} b
 */
export function equal(a, b) {
    return a.length === b.length && a.every((byte, at) => byte === b[at]);
}

/**
 * The order of keys: negative if `a` comes first.
 * @param {Uint8Array} a
 * @param {Uint8Array} b
 */
export function compare(a, b) {
    const at = a.findIndex((byte, at) => byte !== b[at]);
    return at < 0 || at >= b.length ? a.length - b.length : a[at] - b[at];
}

/**
 * @param {Uint8Array} bytes
 * @param {Uint8Array} prefix
 */
export function startsWith(bytes, prefix) {
    return equal(bytes.subarray(0, prefix.length), prefix);
}

/**
 * The first bytes, without a part of a character at their end.
 * @param {Uint8Array} bytes
 * @param {number} length
 */
export function start(bytes, length) {
    let end = Math.min(length, bytes.length);
    while (end < bytes.length && end > length - 4 && (bytes[end] & 0xc0) === 0x80) {
        end--;
    }
    return bytes.subarray(0, end);
}

/**
 * The prefix that ends with the last separator before the end of a key.
 * @param {Uint8Array} key
 * @param {Uint8Array} separator
 */
export function parent(key, separator) {
    for (let end = key.length - 1; end >= separator.length; end--) {
        if (equal(key.subarray(end - separator.length, end), separator)) {
            return key.slice(0, end);
        }
    }
    return new Uint8Array();
}
