// The state of the cluster, in short.

import { activity } from "./activity.js";
import { showAlarms } from "./alarms.js";
import { busiest } from "./busiest.js";
import { readCluster } from "./cluster.js";
import { gauge, h } from "./dom.js";
import { showFindings } from "./findings.js";
import { health } from "./health.js";
import { showMembers } from "./members.js";
import { spaceSummary } from "./space.js";
import { showStandby } from "./standby.js";
import { plural, size } from "./units.js";
import { follow, part } from "./view.js";

/** @typedef {import("./cluster.js").Cluster} Cluster */

/**
 * @param {HTMLElement} root
 * @param {unknown} _
 * @param {AbortSignal} signal
 */
export function overview(root, _, signal) {
    const state = h("div", "part", h("p", "quiet", "Reading…"));
    root.replaceChildren(
        h("h1", {}, "Overview"),
        state,
        h("section", {}, h("h2", {}, "This member in the last hour"), activity(signal)),
        h("section", {}, ...busiest(signal)),
        h("section", {}, h("h2", {}, "Space"), ...spaceSummary(signal)),
    );
    const [alarms, trouble, members] = [part(showAlarms), part(showTrouble), part(showMembers)];
    const [summary, standby, findings] = [h("div"), part(showStandby), part(showFindings)];
    const parts = [
        alarms.place,
        trouble.place,
        summary,
        h("section", {}, h("h2", {}, "Findings"), findings.place),
        standby.place,
        h("section", {}, h("h2", {}, "Members"), members.place),
    ];
    follow(
        state,
        signal,
        5,
        () => readCluster(signal),
        (cluster) => {
            alarms.show(cluster.alarms);
            trouble.show(health(cluster));
            findings.show(cluster.check);
            standby.show(cluster.standby);
            members.show(cluster.members);
            summary.replaceChildren(showSummary(cluster));
            return summary.isConnected ? null : parts;
        },
    );
}

/** @param {ReturnType<typeof health>} health */
function showTrouble({ level, text }) {
    return text ? h("div", { class: `alarm ${level}`, role: "alert" }, h("p", {}, h("bdi", {}, text))) : [];
}

/** @param {Cluster} cluster */
function showSummary(cluster) {
    /** @param {string} term @param {(Node | string)[]} fact */
    const fact = (term, ...fact) => h("div", {}, h("dt", {}, term), h("dd", {}, ...fact));
    const { level, word, spare } = health(cluster);
    const hasQuota = cluster.quota > 0;
    return h(
        "dl",
        "facts cards",
        fact("Health", h("span", `state ${level}`, word)),
        fact("Survives", spare === null ? "–" : spare === 0 ? "no failure" : plural(spare, "failure")),
        fact(
            "Data",
            size(cluster.used),
            h("span", "quiet", hasQuota ? ` of ${size(cluster.quota)}` : ", no quota"),
            ...(hasQuota ? [gauge(cluster.used, cluster.quota)] : []),
        ),
        fact("On disk", size(cluster.disk)),
        fact("Revision", cluster.revision),
        fact("Cluster version", cluster.version || "–"),
        fact("Raft term", cluster.term),
    );
}
