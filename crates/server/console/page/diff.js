// The lines that differ between two texts.

/** How many lines around a change are shown. */
const AROUND = 3;
/** Larger changes are shown as removed and added, without searching for common lines. */
const CELLS_MAX = 4_000_000;

/** @typedef {{mark: " " | "-" | "+" | "…", text: string}} Line */

/**
 * @param {string} before
 * @param {string} after
 * @returns {Line[]}
 */
export function diff(before, after) {
    return near(compare(before.split("\n"), after.split("\n")));
}

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Line[]}
 */
function compare(before, after) {
    let start = 0;
    while (start < Math.min(before.length, after.length) && before[start] === after[start]) {
        start++;
    }
    let end = 0;
    while (
        end < Math.min(before.length, after.length) - start &&
        before.at(-1 - end) === after.at(-1 - end)
    ) {
        end++;
    }
    /** @param {Line["mark"]} mark @returns {(text: string) => Line} */
    const marked = (mark) => (text) => ({ mark, text });
    return [
        ...before.slice(0, start).map(marked(" ")),
        ...middle(before.slice(start, before.length - end), after.slice(start, after.length - end)),
        ...before.slice(before.length - end).map(marked(" ")),
    ];
}

/**
 * The shortest change, from a table of the longest common subsequences of all ends.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Line[]}
 */
function middle(before, after) {
    const width = after.length + 1;
    const isSearched = before.length * width <= CELLS_MAX;
    const common = new Uint32Array(isSearched ? (before.length + 1) * width : 0);
    for (let a = before.length - 1; isSearched && a >= 0; a--) {
        for (let b = after.length - 1; b >= 0; b--) {
            common[a * width + b] =
                before[a] === after[b]
                    ? common[(a + 1) * width + b + 1] + 1
                    : Math.max(common[(a + 1) * width + b], common[a * width + b + 1]);
        }
    }
    /** @type {Line[]} */
    const lines = [];
    let [a, b] = [0, 0];
    while (a < before.length || b < after.length) {
        if (isSearched && a < before.length && b < after.length && before[a] === after[b]) {
            lines.push({ mark: " ", text: before[a++] });
            b++;
        } else if (
            a < before.length &&
            (b === after.length || !isSearched || common[(a + 1) * width + b] >= common[a * width + b + 1])
        ) {
            lines.push({ mark: "-", text: before[a++] });
        } else {
            lines.push({ mark: "+", text: after[b++] });
        }
    }
    return lines;
}

/**
 * Leaves out lines far from any change.
 * @param {Line[]} lines
 */
function near(lines) {
    const isNear = new Uint8Array(lines.length);
    lines.forEach((line, at) => {
        if (line.mark !== " ") {
            isNear.fill(1, Math.max(0, at - AROUND), at + AROUND + 1);
        }
    });
    return lines.flatMap((line, at) => {
        if (isNear[at]) {
            return [line];
        }
        return at === 0 || isNear[at - 1] ? [/** @type {Line} */ ({ mark: "…", text: "" })] : [];
    });
}
