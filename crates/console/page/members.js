// The members of the cluster.

import { h, table } from "./dom.js";

/** @typedef {import("./cluster.js").Member} Member */

/** @param {Member[]} members */
export function showMembers(members) {
    return table(["Name", "Role", "etcd-rs version", "Client URLs", "ID"], members.map(row), "Members");
}

/** @param {Member} member */
function row(member) {
    return h(
        "tr",
        {},
        h(
            "th",
            { scope: "row" },
            h("bdi", {}, member.name || (member.responds ? "starting" : "not started")),
            member.isThis && h("span", "quiet", " (this)"),
        ),
        h("td", {}, showRole(member)),
        h("td", {}, member.build || (member.responds ? "an older version" : "–")),
        h("td", {}, member.urls.join(", ")),
        h("td", "code", member.id),
    );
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
