// Fills parts of the page with what the member answers, or with the text of its error.

import { ApiError } from "./api.js";
import { h, present, problem } from "./dom.js";
import { repeat } from "./repeat.js";

/** @typedef {import("./dom.js").Child} Child */

/**
 * Shows the result of some work, unless it is null. If it fails for lack of a login, the page asks for one.
 * @param {Element} place
 * @param {AbortSignal} signal aborted when the view is left
 * @param {() => Promise<Node | string | Child[] | null>} work
 */
export async function fill(place, signal, work) {
    try {
        const children = await work();
        if (children !== null && !signal.aborted) {
            place.replaceChildren(...present([children].flat()));
        }
    } catch (error) {
        if (signal.aborted) {
            return;
        }
        if (error instanceof ApiError && error.needsLogin) {
            document.dispatchEvent(new Event("login"));
        }
        place.replaceChildren(problem(error));
    }
}

/**
 * Reads something every few seconds, and draws it when it has changed. So focus and selection stay.
 * @template T
 * @param {Element} place
 * @param {AbortSignal} signal
 * @param {number} seconds
 * @param {() => Promise<T>} read
 * @param {(data: T) => Node | Child[] | null} draw returns null if it has updated the place itself
 */
export function follow(place, signal, seconds, read, draw) {
    let last = "";
    return repeat(seconds, signal, () =>
        fill(place, signal, async () => {
            try {
                const data = await read();
                const text = JSON.stringify(data);
                const isNew = text !== last;
                last = text;
                return isNew ? draw(data) : null;
            } catch (error) {
                last = "";
                throw error;
            }
        }),
    );
}

/**
 * A part of a view that is drawn again only when its own data has changed.
 * @template T
 * @param {(data: T) => Node | Child[]} draw
 */
export function part(draw) {
    const place = h("div", "part");
    let last = "";
    /** @param {T} data */
    const show = (data) => {
        const text = JSON.stringify(data);
        if (text !== last) {
            last = text;
            place.replaceChildren(...present([draw(data)].flat()));
        }
    };
    return { place, show };
}
