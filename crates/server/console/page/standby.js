// What `standby status` shows, without the checks that call the source.

import { call } from "./api.js";
import { h } from "./dom.js";

/** @typedef {Awaited<ReturnType<typeof readStandby>>} Standby */

/**
 * Returns null if the cluster is no standby.
 * @param {AbortSignal} signal
 */
export async function readStandby(signal) {
    const status = await call("/etcdrs/v1/standby/status", { serializable: true }, signal);
    if (!status.source) {
        return null;
    }
    // The status is useful without the details.
    const details = await call("/etcdrs/v1/standby/details", {}, signal).catch(() => null);
    return {
        /** @type {string} */
        role: status.role.toLowerCase(),
        /** @type {string[]} */
        source: status.source,
        lag: Number(status.lag_seconds ?? 0).toFixed(1),
        comparedTime: Number(status.compared_time ?? 0),
        comparedRevision: String(status.compared_revision ?? 0),
        /** @type {string[]} */
        obstacles: status.obstacles ?? [],
        /** @type {string[]} */
        warnings: details?.warnings ?? [],
    };
}

/** @param {Standby} standby */
export function showStandby(standby) {
    if (!standby) {
        return [];
    }
    /** @param {string} term @param {string} text */
    const fact = (term, text) => h("div", {}, h("dt", {}, term), h("dd", {}, h("bdi", {}, text)));
    /** @param {string} text */
    const warning = (text) =>
        h("div", { class: "alarm warning", role: "alert" }, h("p", {}, h("bdi", {}, text)));
    const time = new Date(standby.comparedTime * 1000).toLocaleString();
    return h(
        "section",
        {},
        h("h2", {}, "Standby"),
        h(
            "dl",
            "facts cards",
            fact("Role", standby.role),
            fact("Source", standby.source.join(", ")),
            fact("Lag", `${standby.lag} s`),
            fact(
                "Data",
                standby.comparedTime
                    ? `equal at revision ${standby.comparedRevision}, ${time}`
                    : "not compared yet",
            ),
        ),
        ...standby.obstacles.map((text) => warning(`No promotion: ${text}.`)),
        ...standby.warnings.map((text) => warning(`Warning: ${text}.`)),
    );
}
