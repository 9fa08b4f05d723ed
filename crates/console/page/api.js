// Calls the member's JSON gateway with the rights of the user who has logged in.

import { fromBase64, toBase64 } from "./bytes.js";
import { settings } from "./settings.js";

/** The token lives as long as the page. It is not stored. */
const session = { token: "", user: "" };

/** How long a health check may take, and its reason if the member has no leader. */
const HEALTH_SECONDS = 3;
const NO_LEADER = "RAFT NO LEADER";

/** An error of the API. */
export class ApiError extends Error {
    /**
     * @param {string} message
     * @param {number} code the gRPC code
     */
    constructor(message, code) {
        super(message);
        this.code = code;
    }

    /** Whether the call needs a user who has logged in. */
    get needsLogin() {
        return this.code === 16 || this.message === "etcdserver: user name is empty";
    }
}

/** The name of the user who has logged in with a password, or else with the certificate; empty without one. */
export function user() {
    return session.user || settings.user;
}

/** Whether the user has logged in with a password. */
export function hasToken() {
    return session.token !== "";
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function login(name, password) {
    session.token = "";
    const answer = await call("/v3/auth/authenticate", { name, password });
    session.token = answer.token;
    session.user = name;
}

export function logout() {
    session.token = "";
    session.user = "";
}

/**
 * @param {string} path
 * @param {string | null} body null for a file
 * @param {AbortSignal} [signal]
 */
async function send(path, body, signal) {
    /** The gateway refuses a client certificate without the second header. @type {Record<string, string>} */
    const headers = { "Content-Type": "application/json", "Etcd-Rs-Console": "1" };
    if (session.token) {
        headers.Authorization = session.token;
    }
    let response;
    try {
        const method = body === null ? "GET" : "POST";
        response = await fetch(path, { method, headers, body, signal, cache: "no-store" });
    } catch (error) {
        signal?.throwIfAborted();
        throw new ApiError("The member does not respond.", 14);
    }
    if (!response.ok) {
        throw await explained(failure(await response.text()), signal);
    }
    return response;
}

/**
 * Adds the cause to a timeout, if the member has no leader.
 * @param {ApiError} error
 * @param {AbortSignal} [signal]
 */
async function explained(error, signal) {
    const isTimeout = [4, 14].includes(error.code) || error.message === "context deadline exceeded";
    if (!isTimeout || (await unavailable(signal)) !== NO_LEADER) {
        return error;
    }
    const cause = "This member has no leader: the cluster has no quorum, or the member is cut off from it.";
    return new ApiError(`${cause} The request timed out; a change may still take effect.`, error.code);
}

/**
 * Returns why the member fails its health check, or an empty string. It needs no login.
 * @param {AbortSignal} [signal]
 * @returns {Promise<string>}
 */
export async function unavailable(signal) {
    const limit = AbortSignal.timeout(HEALTH_SECONDS * 1000);
    try {
        const options = { signal: signal ? AbortSignal.any([signal, limit]) : limit };
        return (await (await fetch("/health?exclude=NOSPACE&exclude=CORRUPT", options)).json()).reason;
    } catch {
        return limit.aborted ? `no response within ${HEALTH_SECONDS} s` : "no response";
    }
}

/** @param {string} text */
function failure(text) {
    try {
        const answer = JSON.parse(text);
        const error = answer.error ?? answer;
        return new ApiError(error.message ?? text, error.code ?? 2);
    } catch {
        return new ApiError(text, 2);
    }
}

/**
 * Calls a unary method.
 * @param {string} path
 * @param {object} [request]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function call(path, request = {}, signal) {
    return (await send(path, JSON.stringify(request), signal)).json();
}

/**
 * Reads a JSON file of the console that needs a login.
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<any>}
 */
export async function file(name, signal) {
    return (await send(name, null, signal)).json();
}

/**
 * Calls a method that answers with a stream: one JSON object a line.
 * @param {string} path
 * @param {object} request
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<any>}
 */
export async function* stream(path, request, signal) {
    const response = await send(path, JSON.stringify(request), signal);
    const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
    const decoder = new TextDecoder();
    /** @type {string[]} The parts of a line that has not ended; joined once, because a line can be long. */
    let parts = [];
    for (;;) {
        const { done, value } = await reader.read();
        if (done) {
            return;
        }
        const pieces = decoder.decode(value, { stream: true }).split("\n");
        const rest = pieces.pop() ?? "";
        for (const piece of pieces) {
            const line = parts.join("") + piece;
            parts = [];
            const answer = JSON.parse(line);
            if (answer.error) {
                throw new ApiError(answer.error.message, answer.error.code);
            }
            yield answer.result;
        }
        parts.push(rest);
    }
}

/**
 * A key with its value. Revisions, versions and leases are decimal numbers of 64 bits.
 * @typedef {{key: Uint8Array, value: Uint8Array, revision: string, created: string, version: string, lease: string}} Entry
 */

/**
 * @param {any} kv
 * @returns {Entry}
 */
export function entry(kv) {
    return {
        key: fromBase64(kv.key),
        value: fromBase64(kv.value),
        revision: kv.mod_revision ?? "0",
        created: kv.create_revision ?? "0",
        version: kv.version ?? "0",
        lease: kv.lease ?? "0",
    };
}

/**
 * Reads a key, now or at an old revision. Returns null if it does not exist.
 * @param {Uint8Array} key
 * @param {AbortSignal} [signal]
 * @param {string} [revision]
 */
export async function get(key, signal, revision = "0") {
    const answer = await call("/v3/kv/range", { key: toBase64(key), revision }, signal);
    return answer.kvs ? entry(answer.kvs[0]) : null;
}
