// The alarms of the cluster, and what they mean.

import { call } from "./api.js";
import { fromText } from "./bytes.js";
import { confirmChange } from "./confirm.js";
import { h } from "./dom.js";
import { offerToRoot } from "./rights.js";
import { link } from "./route.js";

/** @typedef {import("./cluster.js").Alarm} Alarm */

/** What the alarms mean. @type {Record<string, string>} */
const ALARMS = {
    NOSPACE:
        "The quota or the disk is full. The cluster refuses puts until the history is compacted; if current keys fill the store, delete some first.",
    CORRUPT: "The members have different data. The cluster refuses writes.",
};

const FENCE =
    "This alarm is a fence: another cluster takes the writes, or is about to. `etcd-rs-ctl standby follow` makes this cluster its standby.";

/**
 * The page does not offer to disarm a fence, because two clusters would take writes.
 * @param {Alarm} alarm
 */
function isFence({ alarm, memberID }) {
    return alarm === "CORRUPT" && [0xfe4cedn, 0xfe4ceen].includes(BigInt(memberID) >> 40n);
}

/** @param {Alarm[]} alarms */
export function showAlarms(alarms) {
    return alarms.map((alarm) =>
        h(
            "div",
            { class: "alarm", role: "alert" },
            h("p", {}, h("b", {}, alarm.alarm), ` ${isFence(alarm) ? FENCE : (ALARMS[alarm.alarm] ?? "")}`),
            alarm.alarm === "NOSPACE" &&
                h(
                    "a",
                    { class: "button", href: link("keys", { sort: fromText("size") }) },
                    "Find large keys",
                ),
            alarm.alarm === "NOSPACE" &&
                h("a", { class: "button", href: link("space") }, "Find large history"),
            !isFence(alarm) &&
                offerToRoot(h("button", { type: "button", click: () => disarm(alarm) }, "Disarm")),
        ),
    );
}

/** @param {Alarm} alarm */
function disarm(alarm) {
    return confirmChange({
        title: `Disarm the alarm ${alarm.alarm}?`,
        action: "Disarm",
        content: [h("p", {}, "If its cause remains, it is raised again.")],
        work: () =>
            call("/v3/maintenance/alarm", {
                action: "DEACTIVATE",
                memberID: alarm.memberID,
                alarm: alarm.alarm,
            }),
    });
}
