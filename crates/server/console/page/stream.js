// Calls a method that answers with a stream.
//
// Over HTTP/1, a browser has six connections to a member for all its pages, and a stream would keep one of them.
// A WebSocket does not count, so it is the first choice without TLS. With TLS, the member speaks HTTP/2, which has no
// such limit. A proxy may allow neither; then a stream keeps its connection only while the page is visible.

import { ApiError, failure, send, token, UNAVAILABLE } from "./api.js";
import { visible } from "./repeat.js";

const [navigation] = /** @type {PerformanceNavigationTiming[]} */ (
    performance.getEntriesByType("navigation")
);
const IS_MULTIPLEXED = /^h[23]/.test(navigation?.nextHopProtocol ?? "");

/**
 * Returns the responses. It ends without an error only if the page was hidden; the caller then calls it again.
 * @param {string} path
 * @param {object} request
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<any>}
 */
export async function* stream(path, request, signal) {
    const ended = new AbortController();
    const open = AbortSignal.any([signal, ended.signal]);
    const body = JSON.stringify(request);
    try {
        // A WebSocket cannot log in with a client certificate.
        let lines = location.protocol === "http:" ? await socketLines(path, body, open) : null;
        if (!lines && !IS_MULTIPLEXED) {
            await visible();
            document.addEventListener("visibilitychange", () => ended.abort(), { signal: open });
        }
        lines ??= responseLines(await send(path, body, open));
        for await (const line of lines) {
            open.throwIfAborted();
            const answer = JSON.parse(line);
            if (answer.error) {
                throw failure(line);
            }
            yield answer.result;
        }
        throw new ApiError("The connection to the member is lost.", UNAVAILABLE);
    } catch (error) {
        signal.throwIfAborted();
        if (!ended.signal.aborted) {
            throw error;
        }
    } finally {
        ended.abort();
    }
}

/**
 * Sends a request over a WebSocket, and returns the messages. Returns null if no WebSocket can be opened.
 * @param {string} path
 * @param {string} body
 * @param {AbortSignal} signal
 * @returns {Promise<AsyncGenerator<string> | null>}
 */
function socketLines(path, body, signal) {
    signal.throwIfAborted();
    const socket = new WebSocket(`ws://${location.host}${path}`, token() ? ["Bearer", token()] : []);
    signal.addEventListener("abort", () => socket.close());
    /** @type {string[]} */
    const messages = [];
    let wake = () => {};
    socket.addEventListener("message", ({ data }) => (messages.push(data), wake()));
    socket.addEventListener("close", () => wake());
    async function* lines() {
        socket.send(body);
        while (messages.length > 0 || socket.readyState !== socket.CLOSED) {
            if (messages.length === 0) {
                await new Promise((resolve) => (wake = () => resolve(null)));
            }
            yield* messages.splice(0);
        }
    }
    return new Promise((resolve) => {
        socket.addEventListener("open", () => resolve(lines()));
        socket.addEventListener("close", () => resolve(null));
    });
}

/**
 * The complete lines of a response, until it ends or breaks off.
 * @param {Response} response
 * @returns {AsyncGenerator<string>}
 */
async function* responseLines(response) {
    const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
    const decoder = new TextDecoder();
    /** @type {string[]} The parts of a line that has not ended; joined once, because a line can be long. */
    let parts = [];
    for (;;) {
        const { value } = await reader.read().catch(() => ({ value: undefined }));
        if (!value) {
            return;
        }
        const pieces = decoder.decode(value, { stream: true }).split("\n");
        const rest = pieces.pop() ?? "";
        for (const piece of pieces) {
            yield parts.join("") + piece;
            parts = [];
        }
        parts.push(rest);
    }
}
