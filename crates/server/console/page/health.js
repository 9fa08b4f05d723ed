// What is wrong with the cluster, and how many more failures it survives.

import { plural } from "./units.js";

/** @typedef {import("./cluster.js").Cluster} Cluster */

/**
 * `level` is the class of the word. `spare` is the number of voters that may still fail; it is null if it is
 * unknown or the cluster is down. `text` is empty if the members and their quorum need no attention.
 * @param {Cluster} cluster
 * @returns {{level: "good" | "warning" | "bad", word: string, spare: number | null, text: string}}
 */
export function health({ members, voters, alarms, check, reason, hasLeader, isLearner }) {
    if (isLearner) {
        const text = "This member is a learner. The console of a voting member shows the whole cluster.";
        return { level: "warning", word: "learner", spare: null, text };
    }
    const quorum = Math.floor(voters.length / 2) + 1;
    const reached = members.filter(({ id, responds }) => responds && voters.includes(id));
    const responding = reached.length;
    const count = `This member reaches ${responding} of ${plural(voters.length, "voting member")}; a quorum needs ${quorum}.`;
    /** @param {string} word @param {string} text */
    const down = (word, text) => ({ level: /** @type {const} */ ("bad"), word, spare: null, text });
    if (reason && responding < quorum) {
        const cure = `Start ${quorum - responding} of the missing members, or repair the network.`;
        return down("no quorum", `${count} Writes and linearizable reads fail here. ${cure}`);
    }
    if (!hasLeader) {
        return down("no leader", `${count} Writes and linearizable reads wait for an election.`);
    }
    if (reason) {
        return down("unavailable", `This member has a leader, but its health check failed: ${reason}.`);
    }
    // The leader may reach members that this member does not reach. A voter that is behind commits no new write.
    const spare = Math.max(0, reached.filter(({ isBehind }) => !isBehind).length - quorum);
    const outlook =
        spare === 0
            ? "If one more voting member fails, the cluster stops."
            : `The cluster survives ${plural(spare, "more failure")}.`;
    const lacksMember = members.some((one) => !one.responds || one.awaitsVote || one.isBehind);
    const text = lacksMember ? `${count} ${outlook}` : "";
    if (alarms.length > 0) {
        return { level: "bad", word: "alarm", spare, text };
    }
    return check.ok
        ? { level: "good", word: "healthy", spare, text }
        : { level: "warning", word: "degraded", spare, text };
}
