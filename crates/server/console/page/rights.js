// What the user may do, so that the page offers nothing that the member would refuse.

import { call, user } from "./api.js";
import { compare, fromBase64, prefixEnd } from "./bytes.js";
import { settings } from "./settings.js";

/** `end` is empty for one key, and a zero byte for a range without an end.
 * @typedef {{access: string, key: Uint8Array, end: Uint8Array}} Permission */
/** Keys from `start` up to `end`, or without an end if that is null.
 * @typedef {{start: Uint8Array, end: Uint8Array | null}} Span */

/**
 * @param {Uint8Array} key
 * @param {Uint8Array} [end] as in a permission
 * @returns {Span}
 */
export function span(key, end = new Uint8Array()) {
    if (end.length === 0) {
        return { start: key, end: new Uint8Array([...key, 0]) };
    }
    // The first key is a zero byte.
    return { start: key.length > 0 ? key : new Uint8Array(1), end: end.length === 1 && !end[0] ? null : end };
}

/** @param {Uint8Array} prefix */
export function prefixSpan(prefix) {
    return span(prefix, prefixEnd(prefix));
}

/** @param {Uint8Array} key @param {Uint8Array | null} end */
function isBefore(key, end) {
    return end === null || compare(key, end) < 0;
}

export class Rights {
    /**
     * @param {boolean} isRoot also true while authentication is off
     * @param {Permission[]} permissions
     */
    constructor(isRoot, permissions = []) {
        this.isRoot = isRoot;
        this.permissions = permissions.toSorted((a, b) => compare(a.key, b.key));
    }

    /**
     * The permissions that give this access to some of these keys, in the order of keys.
     * @param {"READ" | "WRITE"} access
     * @param {Span} keys
     */
    within(access, keys) {
        return this.permissions.filter((permission) => {
            const { start, end } = span(permission.key, permission.end);
            return (
                permission.access.includes(access) && isBefore(start, keys.end) && isBefore(keys.start, end)
            );
        });
    }

    /**
     * Whether the user has this access to all of these keys. It may take several permissions.
     * @param {"READ" | "WRITE"} access
     * @param {Span} keys
     */
    covers(access, keys) {
        /** @type {Uint8Array | null} The first key that is not covered. */
        let next = keys.start;
        for (const { start, end } of this.within(access, keys).map(({ key, end }) => span(key, end))) {
            if (next && compare(start, next) <= 0 && isBefore(next, end)) {
                next = end;
            }
        }
        return this.isRoot || next === null || !isBefore(next, keys.end);
    }
}

/** @type {Promise<Rights> | undefined} */
let known;

/** Makes the next question read the rights again. */
export function forgetRights() {
    known = undefined;
}

/** The user's rights. If they cannot be read, the page offers everything, and the member decides. */
export function rights() {
    known ??= read().catch(() => new Rights(true));
    return known;
}

async function read() {
    // Without a user, authentication is off, or the page is about to ask for a login.
    if (!user() || !(await isAuthEnabled())) {
        return new Rights(true);
    }
    const roles = await rolesOfUser(user());
    if (roles.includes("root")) {
        return new Rights(true);
    }
    return new Rights(false, (await Promise.all(roles.map((role) => permissionsOfRole(role)))).flat());
}

/**
 * Shows an element only if the user has the right that it needs.
 * @param {(rights: Rights) => boolean} isPermitted
 * @param {HTMLElement} element
 */
export function ifPermitted(isPermitted, element) {
    element.hidden = true;
    rights().then((rights) => (element.hidden = !isPermitted(rights)));
    return element;
}

/**
 * As `ifPermitted`, for an element that changes something. That also needs `--console-write`.
 * @param {(rights: Rights) => boolean} isPermitted
 * @param {HTMLElement} element
 */
export function offer(isPermitted, element) {
    return settings.write && ifPermitted(isPermitted, element);
}

/** @param {HTMLElement} element */
export function offerToRoot(element) {
    return offer(({ isRoot }) => isRoot, element);
}

/**
 * @param {Span} keys
 * @param {HTMLElement} element
 */
export function offerToWriter(keys, element) {
    return offer((rights) => rights.covers("WRITE", keys), element);
}

/**
 * @param {AbortSignal} [signal]
 * @returns {Promise<boolean>}
 */
export async function isAuthEnabled(signal) {
    return (await call("/v3/auth/status", {}, signal)).enabled ?? false;
}

/**
 * @param {string} user
 * @param {AbortSignal} [signal]
 * @returns {Promise<string[]>}
 */
export async function rolesOfUser(user, signal) {
    return (await call("/v3/auth/user/get", { name: user }, signal)).roles ?? [];
}

/**
 * @param {string} role
 * @param {AbortSignal} [signal]
 * @returns {Promise<Permission[]>}
 */
export async function permissionsOfRole(role, signal) {
    const answer = await call("/v3/auth/role/get", { role }, signal);
    return (answer.perm ?? []).map((/** @type {any} */ known) => ({
        access: known.permType ?? "READ",
        key: fromBase64(known.key),
        end: fromBase64(known.range_end),
    }));
}
