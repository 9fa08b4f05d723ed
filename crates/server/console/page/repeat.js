// Work that goes on only while the page is visible.

/** Waits until the page is visible. */
export async function visible() {
    while (document.hidden) {
        await new Promise((resolve) =>
            document.addEventListener("visibilitychange", resolve, { once: true }),
        );
    }
}

/**
 * Waits for some time, and then until the page is visible.
 * @param {number} seconds
 */
export async function pause(seconds) {
    await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
    await visible();
}

/**
 * Repeats work while its view is open.
 * @param {number} seconds
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} work
 */
export async function repeat(seconds, signal, work) {
    while (!signal.aborted) {
        await work();
        await pause(seconds);
    }
}
