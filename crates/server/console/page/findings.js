// The findings of `etcd-rs-ctl check cluster`, which the member computes.

import { h } from "./dom.js";

/** @typedef {{check: string, members: string[], text: string}} Unchecked */
/** @typedef {Unchecked & {severity: "critical" | "warning" | "advice", action: string}} Finding */
/** @typedef {{ok: boolean, findings: Finding[], unchecked: Unchecked[]}} Report */

/** The class of each severity. */
export const LEVELS = { critical: "bad", warning: "warning", advice: "" };

/** @param {Report} report */
export function showFindings({ findings, unchecked }) {
    /** The checks of each obstacle. @type {Map<string, string[]>} */
    const obstacles = new Map();
    for (const one of unchecked) {
        obstacles.set(sentence(one), [...(obstacles.get(sentence(one)) ?? []), one.check]);
    }
    return [
        findings.length === 0 && h("p", "quiet", "No problems found."),
        h(
            "ul",
            "findings",
            ...findings.map((one) => item(one.severity, LEVELS[one.severity], sentence(one), one.action)),
            ...[...obstacles].map(([text, checks]) => item("unchecked", "", text, checks.join(", "))),
        ),
    ];
}

/** @param {Unchecked} finding */
function sentence({ members, text }) {
    return members.length > 0 ? `${members.join(", ")}: ${text}` : text;
}

/** @param {string} word @param {string} level @param {string} text @param {string} detail */
function item(word, level, text, detail) {
    const parts = detail.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));
    return h(
        "li",
        {},
        h("span", `state ${level}`, word),
        h("div", {}, h("p", {}, text), h("p", "quiet", ...parts)),
    );
}
