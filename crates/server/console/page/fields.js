// Splits a protobuf message into its fields without a schema.

/** A value that is not a number is text, bytes, a message or a number of fixed size.
 * @typedef {{number: number, value: bigint | Uint8Array}} Field */

/**
 * The fields in their order. Returns null if the bytes are not a message.
 * @param {Uint8Array | undefined} message
 */
export function fields(message) {
    if (!message) {
        return null;
    }
    /** @type {Field[]} */
    const found = [];
    let at = 0;
    const varint = () => {
        let value = 0n;
        for (let shift = 0n; shift < 70n && at < message.length; shift += 7n) {
            const byte = message[at++];
            value |= BigInt(byte & 0x7f) << shift;
            if (byte < 0x80) {
                return value < 2n ** 64n ? value : null;
            }
        }
        return null;
    };
    /** @param {bigint | null} length */
    const bytes = (length) =>
        length === null || length > message.length - at ? null : message.subarray(at, (at += Number(length)));
    /** @type {Record<number, () => bigint | Uint8Array | null>} */
    const readers = { 0: varint, 1: () => bytes(8n), 2: () => bytes(varint()), 5: () => bytes(4n) };
    while (at < message.length) {
        const tag = Number(varint() ?? 0);
        const value = tag >= 8 && tag < 2 ** 32 ? (readers[tag % 8]?.() ?? null) : null;
        if (value === null) {
            return null;
        }
        found.push({
            number: tag >>> 3,
            value: typeof value === "bigint" ? BigInt.asIntN(64, value) : value,
        });
    }
    return found;
}

/**
 * The bytes of the first field with this number.
 * @param {Field[] | null} fields
 * @param {number} number
 */
export function first(fields, number) {
    const found = fields?.find((field) => field.number === number && typeof field.value !== "bigint");
    return /** @type {Uint8Array | undefined} */ (found?.value);
}

/**
 * The integer in a field; 0 if the field is missing.
 * @param {Field[]} fields
 * @param {number} number
 */
export function integer(fields, number) {
    const found = fields.find((field) => field.number === number && typeof field.value === "bigint");
    return /** @type {bigint} */ (found?.value ?? 0n);
}
