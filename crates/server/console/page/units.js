// Numbers, sizes and times for people.

const COUNT = new Intl.NumberFormat("en");
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @param {number | string | undefined} value */
export function count(value) {
    return COUNT.format(Number(value ?? 0));
}

/**
 * @param {number | string | undefined} count
 * @param {string} one
 */
export function plural(count, one) {
    return `${COUNT.format(Number(count ?? 0))} ${one}${Number(count) === 1 ? "" : "s"}`;
}

/** @param {number | string | undefined} value */
export function size(value) {
    let left = Number(value ?? 0);
    let unit = 0;
    while (left >= 1024 && unit < UNITS.length - 1) {
        left /= 1024;
        unit++;
    }
    return `${digits(left, unit === 0 || left >= 100 ? 0 : 1)} ${UNITS[unit]}`;
}

/**
 * A size that `parseSize` reads back without loss.
 * @param {string} value
 */
export function exactSize(value) {
    let left = Number(value);
    let unit = 0;
    while (left >= 1024 && left % 1024 === 0 && unit < UNITS.length - 1) {
        left /= 1024;
        unit++;
    }
    return `${left} ${UNITS[unit]}`;
}

/**
 * Reads "10 MiB", "1.5GB" or "1000", as `etcd-rs-ctl quota set` does. Returns whole bytes, or null for anything else.
 * @param {string} text
 */
export function parseSize(text) {
    const parts = /^\s*([\d.]+)\s*([kmgtp]?)(i?)b?\s*$/i.exec(text);
    const value = Number(parts?.[1]);
    if (!parts || Number.isNaN(value)) {
        return null;
    }
    return Math.round(value * (parts[3] ? 1024 : 1000) ** " kmgtp".indexOf(parts[2].toLowerCase() || " "));
}

/** @param {number} value */
export function rate(value) {
    return `${value >= 10_000 ? `${digits(value / 1000, 1)} k` : digits(value, value < 10 ? 1 : 0)}/s`;
}

/** @param {number} seconds */
export function latency(seconds) {
    const [value, unit] = seconds >= 1 ? [seconds, "s"] : [seconds * 1000, "ms"];
    return `${value.toLocaleString("en", { maximumSignificantDigits: 2 })} ${unit}`;
}

/** @param {number} seconds */
export function duration(seconds) {
    const parts = [
        [86_400, "d"],
        [3600, "h"],
        [60, "min"],
        [1, "s"],
    ].map(([length, unit]) => {
        const whole = Math.floor(seconds / Number(length));
        seconds -= whole * Number(length);
        return whole > 0 ? `${whole} ${unit}` : "";
    });
    return parts.filter(Boolean).slice(0, 2).join(" ") || "0 s";
}

/**
 * @param {number} value
 * @param {number} places
 */
function digits(value, places) {
    return value.toLocaleString("en", { maximumFractionDigits: places });
}

/**
 * The time of day.
 * @param {number} time as from `Date.now`
 */
export function timeOfDay(time) {
    return new Date(time).toLocaleTimeString([], { hour12: false });
}
