// What is wrong with the cluster, and how many more failures it survives.

import { plural, size } from "./units.js";

/** @typedef {import("./cluster.js").Cluster} Cluster */

/**
 * `level` is the class of the word. `spare` is the number of voters that may still fail; it is null if it is
 * unknown or the cluster is down. `text` is empty if the members and their quorum need no attention.
 * @param {Cluster} cluster
 * @returns {{level: "good" | "warning" | "bad", word: string, spare: number | null, text: string}}
 */
export function health({ members, voters, alarms, reason, hasLeader, isLearner }) {
    if (isLearner) {
        const text = "This member is a learner. The console of a voting member shows the whole cluster.";
        return { level: "warning", word: "learner", spare: null, text };
    }
    const quorum = Math.floor(voters.length / 2) + 1;
    const reached = members.filter(({ id, responds }) => responds && voters.includes(id));
    const responding = reached.length;
    const troubles = members.map((member) => trouble(member) + diskTrouble(member)).join("");
    const count = `This member reaches ${responding} of ${plural(voters.length, "voting member")}; a quorum needs ${quorum}.`;
    /** @param {string} word @param {string} text */
    const down = (word, text) => ({ level: /** @type {const} */ ("bad"), word, spare: null, text });
    if (reason && responding < quorum) {
        const cure = `Start ${quorum - responding} of the missing members, or repair the network.`;
        return down("no quorum", `${troubles}${count} Writes and linearizable reads fail here. ${cure}`);
    }
    if (!hasLeader) {
        return down("no leader", `${troubles}${count} Writes and linearizable reads wait for an election.`);
    }
    if (reason) {
        return down(
            "unavailable",
            `${troubles}This member has a leader, but its health check failed: ${reason}.`,
        );
    }
    // The leader may reach members that this member does not reach. A voter that is behind commits no new write.
    const spare = Math.max(0, reached.filter(({ isBehind }) => !isBehind).length - quorum);
    const outlook =
        spare === 0
            ? "If one more voting member fails, the cluster stops."
            : `The cluster survives ${plural(spare, "more failure")}.`;
    const text = troubles && `${troubles}${count} ${outlook}`;
    if (alarms.length > 0) {
        return { level: "bad", word: "alarm", spare, text };
    }
    return troubles
        ? { level: "warning", word: "degraded", spare, text }
        : { level: "good", word: "healthy", spare, text };
}

/**
 * A sentence and a space about a member that needs attention, or an empty string.
 * @param {import("./cluster.js").Member} member
 */
function trouble({ name, id, role, responds, awaitsVote, isBehind }) {
    const who = `${role === "learner" ? "Learner" : "Member"} ${name || id}`;
    if (!responds) {
        return name ? `${who} does not respond. ` : `${who} has not started. `;
    }
    if (awaitsVote) {
        return `${who} has no vote yet; it gets one when it has caught up. `;
    }
    return isBehind ? `${who} is more than 3 s behind. ` : "";
}

/**
 * Like `trouble`, for the disk of the member.
 * @param {import("./cluster.js").Member} member
 */
function diskTrouble({ name, id, isDiskFull, diskMissing, snapshotMissing }) {
    const disk = `The disk of ${name || id}`;
    if (snapshotMissing > 0) {
        return `${disk} lacks ${size(snapshotMissing)} for a snapshot, so the member cannot catch up. `;
    }
    if (isDiskFull) {
        return `${disk} is nearly full; enlarge it or free space on it. `;
    }
    return diskMissing > 0 ? `${disk} is low on space; it should have ${size(diskMissing)} more. ` : "";
}
