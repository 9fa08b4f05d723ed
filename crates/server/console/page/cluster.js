// Reads the state of the cluster as this member sees it. Each call has a response without a quorum, too.

import { call, file, unavailable } from "./api.js";
import { readStandby } from "./standby.js";

/**
 * `build` is the version of etcd-rs, or empty if the member does not tell it. A new member that is not a learner
 * `awaitsVote` until raft counts it. `fsync` is in seconds and `lag` in entries; both are null if they are unknown.
 * `findings` are those that name the member, worst first.
 * @typedef {{id: string, name: string, urls: string[], build: string, role: string, responds: boolean,
 *     isBehind: boolean, awaitsVote: boolean, isThis: boolean, fsync: number | null, lag: number | null,
 *     findings: Finding[]}} Member
 */
/** @typedef {import("./findings.js").Finding} Finding */
/** @typedef {{memberID: string, alarm: string}} Alarm */
/** @typedef {Awaited<ReturnType<typeof readCluster>>} Cluster */

/** @param {AbortSignal} signal */
export async function readCluster(signal) {
    const [status, { voters, responding, check }, reason] = await Promise.all([
        call("/v3/maintenance/status", {}, signal),
        file("members.json", signal),
        unavailable(signal),
    ]);
    // A learner refuses to list the members.
    const list = status.isLearner ? [] : (await call("/v3/cluster/member/list", {}, signal)).members;
    const standby = status.isLearner ? null : await readStandby(signal);
    /** @type {Member[]} */
    const members = list.map((/** @type {any} */ member) => {
        const response = responding.find((/** @type {any} */ { ID }) => ID === member.ID);
        const isThis = member.ID === status.header.member_id;
        const label = member.name || hex(member.ID);
        return {
            id: hex(member.ID),
            name: member.name ?? "",
            urls: member.clientURLs ?? [],
            build: response?.version ? `${response.version} (${response.git_sha})` : "",
            role: member.isLearner ? "learner" : member.ID === status.leader ? "leader" : "follower",
            responds: isThis || Boolean(response),
            isBehind: response?.behind ?? false,
            awaitsVote: !member.isLearner && !voters.includes(member.ID),
            isThis,
            fsync: response?.fsync_seconds ?? null,
            lag: response?.lag_entries ?? null,
            findings: check.findings.filter((/** @type {Finding} */ { members }) => members.includes(label)),
        };
    });
    return {
        members: members.sort((a, b) => a.name.localeCompare(b.name)),
        /** The ids of raft's committed voters. @type {string[]} */
        voters: voters.map(hex),
        alarms: alarms(status.errors ?? []),
        /** Why this member fails its health check; empty if it passes. */
        reason,
        /** @type {import("./findings.js").Report} */
        check,
        standby,
        hasLeader: Boolean(status.leader),
        isLearner: Boolean(status.isLearner),
        version: status.storageVersion ?? "",
        revision: status.header.revision ?? "0",
        term: status.raftTerm ?? "0",
        used: Number(status.dbSizeInUse ?? 0),
        disk: Number(status.dbSize ?? 0),
        quota: Number(status.dbSizeQuota ?? 0),
    };
}

/** @param {string} id */
function hex(id) {
    return BigInt(id).toString(16);
}

/**
 * The alarms among the errors of a status. The call that lists alarms needs a quorum.
 * @param {string[]} errors
 * @returns {Alarm[]}
 */
function alarms(errors) {
    return errors.flatMap((error) => {
        const parts = /^(?:memberID:(\d+) )?alarm:(\w+)$/.exec(error);
        return parts ? [{ memberID: parts[1] ?? "0", alarm: parts[2] }] : [];
    });
}
