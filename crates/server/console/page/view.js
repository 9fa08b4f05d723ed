// Fills parts of the page with what the member answers, or with the text of its error.

import { ApiError, isDenied, needsLogin, unavailable } from "./api.js";
import { h, problem, redraw } from "./dom.js";
import { refusal } from "./permitted.js";
import { pause, repeat } from "./repeat.js";
import { timeOfDay } from "./units.js";

/** @typedef {import("./dom.js").Child} Child */

/** How late a refresh may be. By default, a member that runs reports its own timeout sooner. */
const LATE_SECONDS = 10;
/** How long the page waits before it calls an unavailable member again. */
const RETRY_SECONDS = 1;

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
            redraw(place, [children].flat());
        }
    } catch (error) {
        const reason = isDenied(error) ? await refusal() : problem(error);
        if (signal.aborted) {
            return;
        }
        if (needsLogin(error)) {
            document.dispatchEvent(new Event("login"));
        }
        // A view that refreshes fails again and again.
        if (place.textContent !== reason.textContent) {
            place.replaceChildren(reason);
        }
    }
}

/**
 * As `fill`, but repeats the work for as long as the member is unavailable.
 * @param {Element} place
 * @param {AbortSignal} signal
 * @param {() => Promise<Node | string | Child[] | null>} work
 */
export function fillWhenAvailable(place, signal, work) {
    return fill(place, signal, async () => {
        for (;;) {
            try {
                return await work();
            } catch (error) {
                if (signal.aborted || !(error instanceof ApiError && error.isUnavailable)) {
                    throw error;
                }
                const warning = problem(`${error.message.replace(/\.?$/, ".")} The page keeps trying.`);
                // A screen reader announces each new alert.
                if (place.textContent !== warning.textContent) {
                    place.replaceChildren(warning);
                }
            }
            await pause(RETRY_SECONDS);
        }
    });
}

/**
 * Reads something every few seconds, and draws it when it has changed. So focus and selection stay. While a refresh
 * is late, a warning replaces the old data.
 * @template T
 * @param {Element} place
 * @param {AbortSignal} signal
 * @param {number} seconds
 * @param {() => Promise<T>} read
 * @param {(data: T) => Node | Child[] | null} draw returns null if it has updated the place itself
 */
export function follow(place, signal, seconds, read, draw) {
    let last = "";
    let refreshed = Date.now();
    const expire = () => {
        last = "";
        if (!signal.aborted) {
            place.replaceChildren(problem(`The member has sent no new data since ${timeOfDay(refreshed)}.`));
        }
    };
    return repeat(seconds, signal, () =>
        fill(place, signal, async () => {
            // The data of a page that was hidden is old already. A second for the response avoids a flicker.
            const left = refreshed + (seconds + LATE_SECONDS) * 1000 - Date.now();
            const timer = setTimeout(expire, Math.max(left, 1000));
            try {
                const data = await read();
                const text = JSON.stringify(data);
                const isNew = text !== last;
                last = text;
                return isNew ? draw(data) : null;
            } catch (error) {
                last = "";
                throw error;
            } finally {
                clearTimeout(timer);
                refreshed = Date.now();
            }
        }),
    );
}

/**
 * Shows a warning while the member fails its health check. A view with a watch needs this: the watch of a member
 * that hangs or is cut off looks like a watch without changes.
 * @param {Element} place
 * @param {AbortSignal} signal
 */
export function warnWhileUnhealthy(place, signal) {
    let passed = Date.now();
    signal.addEventListener("abort", () => place.replaceChildren());
    return repeat(5, signal, async () => {
        const reason = await unavailable(signal);
        passed = reason ? passed : Date.now();
        const text =
            reason &&
            `This view may lack changes since ${timeOfDay(passed)}. The member fails its health check: ${reason}.`;
        if (!signal.aborted && place.textContent !== text) {
            place.textContent = text;
        }
    });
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
            redraw(place, [draw(data)].flat());
        }
    };
    return { place, show };
}
