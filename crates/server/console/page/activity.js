// What this member did in the last hour.

import { call } from "./api.js";
import { chart } from "./charts.js";
import { h } from "./dom.js";
import { latency, rate, size } from "./units.js";
import { follow } from "./view.js";

/** How much time the charts show, in minutes: the least that has room for all samples. */
const SPANS = [10, 30, 60];

/** @param {AbortSignal} signal */
export function activity(signal) {
    const place = h("div");
    const read = async () => {
        const { interval, samples } = await call("/etcdrs/v1/activity", {}, signal);
        return { interval: Number(interval), samples: samples ?? [] };
    };
    follow(place, signal, 5, read, ({ interval, samples }) => show(interval, samples));
    return place;
}

/**
 * @param {number} interval
 * @param {any[]} samples
 */
function show(interval, samples) {
    if (samples.length === 0) {
        return h("p", "quiet", `The first measurement follows ${interval} seconds after the start.`);
    }
    const minutes = SPANS.find((span) => samples.length * interval <= span * 60) ?? 60;
    const options = { seconds: interval, minutes };
    /** @param {string} field */
    const values = (field) => samples.map((sample) => Number(sample[field] ?? 0));
    /** An interval without calls has no latency. @param {string} field @param {string} calls */
    const times = (field, calls) =>
        samples.map((sample) => (sample[calls] ? Number(sample[field] ?? 0) : null));
    return h(
        "div",
        "charts",
        chart({
            ...options,
            title: "Writes",
            lines: [{ name: "writes", values: values("writes") }],
            format: rate,
        }),
        chart({
            ...options,
            title: "Reads",
            lines: [{ name: "reads", values: values("reads") }],
            format: rate,
        }),
        chart({
            ...options,
            title: "Latency",
            format: latency,
            lines: [
                { name: "writes", values: times("write_seconds", "writes") },
                { name: "reads", values: times("read_seconds", "reads") },
            ],
        }),
        chart({
            ...options,
            title: "Data",
            lines: [{ name: "data", values: values("bytes") }],
            format: size,
        }),
    );
}
