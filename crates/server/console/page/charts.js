// Small line charts of the last minutes.

import { h, svg } from "./dom.js";

const WIDTH = 300;
const HEIGHT = 64;

/** @typedef {{name: string, values: (number | null)[]}} Line */

/**
 * A chart whose right end is now. Its heading has the latest values, or those below the pointer.
 * @param {{title: string, lines: Line[], seconds: number, minutes: number, format: (value: number) => string}} options
 *   `seconds` lie between two values, and `minutes` between the left and the right end
 */
export function chart({ title, lines, seconds, minutes, format }) {
    const length = Math.max(...lines.map((line) => line.values.length));
    const top = Math.max(...lines.flatMap((line) => line.values.map((value) => value ?? 0)));
    const places = (minutes * 60) / seconds;
    /** @param {number} at */
    const x = (at) => WIDTH - ((length - 1 - at) / places) * WIDTH;
    /** @param {number} value */
    const y = (value) => HEIGHT - 1 - (top > 0 ? value / top : 0) * (HEIGHT - 4);

    const readout = lines.map((line) => h("b", {}));
    const when = h("span");
    /** @param {number} at */
    const tell = (at) => {
        lines.forEach((line, number) => {
            const value = line.values[at];
            readout[number].textContent = value === null || value === undefined ? "–" : format(value);
        });
        when.textContent =
            at === length - 1 ? "" : `${Math.round(((length - 1 - at) * seconds) / 60)} min ago`;
    };
    tell(length - 1);

    const cursor = svg("line", { class: "cursor", x1: -1, x2: -1, y1: 0, y2: HEIGHT });
    const paths = lines.flatMap((line, number) => {
        const path = outline(line.values, x, y);
        return [
            number === 0 &&
                path &&
                lines.length === 1 &&
                svg("path", { class: "area", d: area(line.values, x, y) }),
            svg("path", { class: `line line-${number}`, d: path }),
        ];
    });
    const summary =
        `${title}: ${lines.map((line, number) => `${line.name} ${readout[number].textContent}`).join(", ")}, ` +
        `at most ${format(top)} in the last ${minutes} minutes`;
    const plot = svg(
        "svg",
        {
            viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
            preserveAspectRatio: "none",
            role: "img",
            "aria-label": summary,
        },
        ...paths,
        cursor,
    );
    plot.addEventListener("pointermove", (event) => {
        const box = plot.getBoundingClientRect();
        const part = (event.clientX - box.left) / box.width;
        const at = Math.round(length - 1 - (1 - part) * places);
        if (at >= 0 && at < length) {
            cursor.setAttribute("x1", String(x(at)));
            cursor.setAttribute("x2", String(x(at)));
            tell(at);
        }
    });
    plot.addEventListener("pointerleave", () => {
        cursor.setAttribute("x1", "-1");
        cursor.setAttribute("x2", "-1");
        tell(length - 1);
    });
    const legend = lines.map((line, number) =>
        h(
            "span",
            { class: lines.length > 1 ? `legend legend-${number}` : "legend" },
            lines.length > 1 && `${line.name} `,
            readout[number],
        ),
    );
    return h(
        "figure",
        "chart",
        h("figcaption", {}, h("h3", {}, title), ...legend),
        plot,
        h(
            "div",
            { class: "scale", "aria-hidden": "true" },
            h("span", {}, `${minutes} min ago`),
            when,
            h("span", {}, `max ${format(top)}`),
        ),
    );
}

/**
 * @param {(number | null)[]} values
 * @param {(at: number) => number} x
 * @param {(value: number) => number} y
 */
function outline(values, x, y) {
    let isOpen = false;
    return values
        .map((value, at) => {
            if (value === null) {
                isOpen = false;
                return "";
            }
            const step = `${isOpen ? "L" : "M"}${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
            isOpen = true;
            return step;
        })
        .join("");
}

/**
 * @param {(number | null)[]} values
 * @param {(at: number) => number} x
 * @param {(value: number) => number} y
 */
function area(values, x, y) {
    const first = values.findIndex((value) => value !== null);
    const line = outline(values.map((value) => value ?? 0).slice(first), (at) => x(at + first), y).replace(
        "M",
        "L",
    );
    return `M${x(first).toFixed(1)} ${HEIGHT}${line}L${WIDTH} ${HEIGHT}Z`;
}
