// Calls the member's JSON gateway with the rights of the user who has logged in.

import { fromBase64, toBase64 } from "./bytes.js";
import { settings } from "./settings.js";

/** The token lives as long as the page. It is not stored. */
const session = { token: "", user: "" };

/** How long a health check may take, and its reason if the member has no leader. */
const HEALTH_SECONDS = 3;
const NO_LEADER = "RAFT NO LEADER";

/** The gRPC codes on which the page acts. */
export const UNKNOWN = 2;
const DEADLINE_EXCEEDED = 4;
export const OUT_OF_RANGE = 11;
export const UNAVAILABLE = 14;
export const UNAUTHENTICATED = 16;

/** The errors that a login cures, although they have another code. */
const LOGIN_ERRORS = ["etcdserver: user name is empty", "etcdserver: revision of auth store is old"];
const LOGIN_PATH = "/v3/auth/authenticate";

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

    /** Whether the call got no result in time. It may succeed later, and a change may still take effect. */
    get isUnavailable() {
        return (
            [DEADLINE_EXCEEDED, UNAVAILABLE].includes(this.code) ||
            this.message === "context deadline exceeded"
        );
    }
}

/**
 * Whether a call has failed for lack of a valid login.
 * @param {unknown} error
 */
export function needsLogin(error) {
    return (
        error instanceof ApiError && (error.code === UNAUTHENTICATED || LOGIN_ERRORS.includes(error.message))
    );
}

/**
 * Whether a call has failed because the user lacks a permission. A canceled watch may have only the text.
 * @param {unknown} error
 */
export function isDenied(error) {
    return error instanceof ApiError && error.message.endsWith("etcdserver: permission denied");
}

/** The name of the user who has logged in with a password, or else with the certificate; empty without one. */
export function user() {
    return session.user || settings.user;
}

/** Empty unless the user has logged in with a password. */
export function token() {
    return session.token;
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function login(name, password) {
    const answer = await call(LOGIN_PATH, { name, password });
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
 * @returns {Promise<Response>}
 */
export async function send(path, body, signal) {
    /** The gateway refuses a client certificate without the second header. @type {Record<string, string>} */
    const headers = { "Content-Type": "application/json", "Etcd-Rs-Console": "1" };
    const { token, user } = session;
    if (token && path !== LOGIN_PATH) {
        headers.Authorization = token;
    }
    const method = body === null ? "GET" : "POST";
    const response = await received(
        fetch(path, { method, headers, body, signal, cache: "no-store" }),
        signal,
    );
    if (response.ok) {
        return response;
    }
    const error = failure(await received(response.text(), signal), response.status);
    // The user has logged in again in the meantime.
    if (needsLogin(error) && session.token !== token && session.user === user) {
        return send(path, body, signal);
    }
    throw await explained(error, signal);
}

/**
 * Waits for something from the network.
 * @template T
 * @param {Promise<T>} transfer
 * @param {AbortSignal} [signal]
 */
async function received(transfer, signal) {
    try {
        return await transfer;
    } catch {
        signal?.throwIfAborted();
        throw new ApiError("The member does not respond.", UNAVAILABLE);
    }
}

/**
 * Adds the cause to a timeout, if the member has no leader.
 * @param {ApiError} error
 * @param {AbortSignal} [signal]
 */
async function explained(error, signal) {
    if (!error.isUnavailable || (await unavailable(signal)) !== NO_LEADER) {
        return error;
    }
    const cause = "This member has no leader: the cluster has no quorum, or the member is cut off from it.";
    return new ApiError(`${cause} The request timed out.`, UNAVAILABLE);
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

/**
 * The error in a response, or in a line of a stream.
 * @param {string} text
 * @param {number} [status] of HTTP
 */
export function failure(text, status = 200) {
    try {
        const answer = JSON.parse(text);
        // A stream nests its error. Otherwise this field repeats the message.
        const error = typeof answer.error === "object" ? answer.error : answer;
        return new ApiError(error.message ?? text, error.code ?? UNKNOWN);
    } catch {
        // A proxy responds in this way for a member that is down.
        return [502, 503, 504].includes(status)
            ? new ApiError(`The member does not respond (HTTP status ${status}).`, UNAVAILABLE)
            : new ApiError(text.trim(), UNKNOWN);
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
    return received((await send(path, JSON.stringify(request), signal)).json(), signal);
}

/**
 * Reads a JSON file of the console that needs a login.
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<any>}
 */
export async function file(name, signal) {
    return received((await send(name, null, signal)).json(), signal);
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
