// The members of the cluster.

import { h, table } from "./dom.js";
import { LEVELS } from "./findings.js";
import { count, latency } from "./units.js";

/** @typedef {import("./cluster.js").Member} Member */

/** @param {Member[]} members */
export function showMembers(members) {
    const heads = [
        "Name",
        "Role",
        "Findings",
        "#Fsync",
        "#Lag in entries",
        "etcd-rs version",
        "Client URLs",
        "ID",
    ];
    return table(heads, members.map(row), "Members");
}

/** @param {Member} member */
function row(member) {
    return h(
        "tr",
        { "data-severity": member.findings[0]?.severity },
        h(
            "th",
            { scope: "row", class: "member" },
            h("bdi", {}, member.name || (member.responds ? "starting" : "not started")),
            member.isThis && h("span", "quiet", " (this)"),
        ),
        h("td", "role", showRole(member)),
        h("td", {}, showChecks(member)),
        h("td", "number", member.fsync === null ? "–" : latency(member.fsync)),
        h("td", "number", member.lag === null ? "–" : count(member.lag)),
        h("td", {}, member.build || "–"),
        h("td", {}, member.urls.join(", ")),
        h("td", "code", member.id),
    );
}

/**
 * The worst severity, and the checks that have it.
 * @param {Member} member
 */
function showChecks({ findings }) {
    if (findings.length === 0) {
        return "–";
    }
    const { severity } = findings[0];
    const checks = new Set(findings.filter((one) => one.severity === severity).map((one) => one.check));
    return h("span", `state ${LEVELS[severity]}`, `${severity}: ${[...checks].join(", ")}`);
}

/** @param {Member} member */
function showRole({ role, responds, awaitsVote, isBehind }) {
    if (!responds) {
        return h("span", "state bad", "does not respond");
    }
    if (awaitsVote || isBehind) {
        return h("span", "state warning", awaitsVote ? "no vote yet" : `${role}, behind`);
    }
    return h("span", role === "leader" ? "state good" : "state", role);
}
