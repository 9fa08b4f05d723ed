// Events of a watch, from now on or from the past. The caller keeps the position, so it can resume after an error.

import { ApiError, call, entry, OUT_OF_RANGE, UNAUTHENTICATED, UNAVAILABLE, UNKNOWN } from "./api.js";
import { toBase64 } from "./bytes.js";
import { stream } from "./stream.js";

/**
 * A change, with the key as it was after it.
 * @typedef {import("./api.js").Entry & {isDelete: boolean}} Change
 */

/** The reason of a canceled watch names its code. The page acts on these. */
const CODES = new Map([
    ["Unauthenticated", UNAUTHENTICATED],
    ["Unavailable", UNAVAILABLE],
]);

/** The changes that a watch needs next are compacted. */
export class Compacted extends Error {
    /** @param {bigint} revision the oldest one that the cluster has */
    constructor(revision) {
        super(`Revisions before ${revision} are compacted.`);
        this.revision = revision;
    }
}

/** The cluster has lost changes that the page has shown: it was restored or replaced. */
export class Rewound extends Error {}

/**
 * @param {any} event
 * @returns {Change}
 */
function change(event) {
    return { ...entry(event.kv), isDelete: event.type === "DELETE" };
}

/**
 * Returns the changes in batches, until the signal or an error ends it. The first batch is empty; it says that the
 * watch has begun.
 * @param {{key: string, range_end?: string}} keys
 * @param {{next: bigint}} position the first revision that the caller does not know; 0 to begin now
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Change[]>}
 */
export async function* watch(keys, position, signal) {
    /** @param {any} answer */
    const after = (answer) => BigInt(answer.header.revision ?? 0) + 1n;
    for (;;) {
        const request = { ...keys, start_revision: String(position.next), progress_notify: true };
        for await (const answer of stream("/v3/watch", { create_request: request }, signal)) {
            if (answer.canceled) {
                throw canceled(answer);
            }
            /** @type {Change[]} */
            const changes = (answer.events ?? []).map(change);
            const latest = changes.at(-1);
            if (latest) {
                position.next = BigInt(latest.revision) + 1n;
            } else if (after(answer) < position.next) {
                // This member may only be behind. A linearizable read tells.
                const now = await call("/v3/kv/range", { key: keys.key, count_only: true }, signal);
                if (after(now) < position.next) {
                    throw new Rewound();
                }
            } else if (!answer.created || position.next === 0n) {
                position.next = after(answer);
            }
            yield changes;
        }
    }
}

/** @param {{cancel_reason?: string, compact_revision?: string}} answer */
function canceled({ cancel_reason: reason = "", compact_revision: compacted = "0" }) {
    if (BigInt(compacted) > 0n) {
        return new Compacted(BigInt(compacted));
    }
    const [, code, text] = /^(?:rpc error: code = (\w+) desc = )?(.*)/s.exec(reason) ?? [];
    return new ApiError(text || "The watch was canceled.", CODES.get(code) ?? UNKNOWN);
}

/** All changes of a key that the cluster still has, then new ones as they happen. */
export class KeyHistory {
    /** The first revision that is not known. */
    next = 1n;
    /** The revision before which the history is gone. */
    compacted = "0";
    /** @type {Change | undefined} */
    last;

    /** @param {Uint8Array} key */
    constructor(key) {
        this.key = toBase64(key);
    }

    /**
     * Returns the changes that earlier calls have not returned.
     * @param {AbortSignal} signal
     * @returns {AsyncGenerator<Change[]>}
     */
    async *changes(signal) {
        for (;;) {
            try {
                for await (const changes of watch({ key: this.key }, this, signal)) {
                    this.last = changes.at(-1) ?? this.last;
                    yield changes;
                }
            } catch (error) {
                if (!(error instanceof Compacted)) {
                    throw error;
                }
                yield await this.skipTo(String(error.revision), signal);
            }
        }
    }

    /**
     * Returns the changes before a revision that the key has had, and ends.
     * @param {bigint} revision
     * @param {AbortSignal} signal
     * @returns {AsyncGenerator<Change>}
     */
    async *before(revision, signal) {
        for await (const changes of this.changes(signal)) {
            yield* changes.filter((change) => BigInt(change.revision) < revision);
            if (this.next >= revision) {
                return;
            }
        }
    }

    /**
     * Goes on after a compaction. What the key was then is the oldest state that can be read.
     * @param {string} revision
     * @param {AbortSignal} signal
     */
    async skipTo(revision, signal) {
        let then;
        try {
            then = await call("/v3/kv/range", { key: this.key, revision }, signal);
        } catch (error) {
            // There was another compaction, which the next watch names.
            if (error instanceof ApiError && error.code === OUT_OF_RANGE) {
                return [];
            }
            throw error;
        }
        const deletion = { type: "DELETE", kv: { key: this.key, mod_revision: revision } };
        const state = change(then.kvs ? { kv: then.kvs[0] } : deletion);
        if (this.last && BigInt(state.revision) < BigInt(this.last.revision)) {
            throw new Rewound();
        }
        const isNew = state.isDelete ? this.last?.isDelete === false : state.revision !== this.last?.revision;
        this.last = isNew ? state : this.last;
        this.compacted = revision;
        this.next = BigInt(revision) + 1n;
        return isNew ? [state] : [];
    }
}
