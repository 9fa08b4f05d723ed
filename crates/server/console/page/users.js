// Users with their roles, and roles with their permissions, as far as the user may read them.

import { call, isDenied, user } from "./api.js";
import { equal, fromText, prefixEnd, shown } from "./bytes.js";
import { h, name, table } from "./dom.js";
import { refusal } from "./permitted.js";
import { isAuthEnabled, permissionsOfRole, rolesOfUser } from "./rights.js";
import { link } from "./route.js";
import { fillWhenAvailable } from "./view.js";

/** @typedef {import("./rights.js").Permission} Permission */

/**
 * @param {HTMLElement} root
 * @param {unknown} _
 * @param {AbortSignal} signal
 */
export function users(root, _, signal) {
    const content = h("div", "part", h("p", "quiet", "Reading…"));
    root.replaceChildren(h("h1", {}, "Users and roles"), content);
    fillWhenAvailable(content, signal, async () => {
        const isEnabled = await isAuthEnabled(signal);
        /** @type {HTMLElement | null} */
        let refused = null;
        let [names, roles] = [[user()], /** @type {string[] | null} */ (null)];
        try {
            names = (await call("/v3/auth/user/list", {}, signal)).users ?? [];
            roles = (await call("/v3/auth/role/list", {}, signal)).roles ?? [];
        } catch (error) {
            // Everybody may read their own user and roles.
            if (!user() || !isDenied(error)) {
                throw error;
            }
            refused = await refusal("other users");
        }
        const rolesOf = await Promise.all(names.map((known) => rolesOfUser(known, signal)));
        const listed = roles ?? rolesOf[0] ?? [];
        const permissions = await Promise.all(listed.map((role) => permissionsOfRole(role, signal)));
        return [
            !isEnabled && authIsOff(),
            refused,
            names.length === 0
                ? h("p", "quiet", "There are no users.")
                : table(
                      ["User", "Roles"],
                      names.map((known, at) =>
                          h(
                              "tr",
                              {},
                              h("th", { scope: "row" }, name(fromText(known))),
                              h(
                                  "td",
                                  {},
                                  h("bdi", {}, rolesOf[at].map(fromText).map(shown).join(", ") || "–"),
                              ),
                          ),
                      ),
                      "Users",
                  ),
            listed.length > 0 &&
                table(
                    ["Role", "Permissions"],
                    listed.map((role, at) =>
                        h(
                            "tr",
                            {},
                            h("th", { scope: "row" }, name(fromText(role))),
                            h("td", {}, rights(role, permissions[at])),
                        ),
                    ),
                    "Roles",
                ),
        ];
    });
}

function authIsOff() {
    return h(
        "div",
        "alarm warning",
        h(
            "p",
            {},
            "Authentication is off, so users and roles have no effect. Every client that can connect may read and write everything. ",
            h("code", {}, "etcd-rs-ctl auth enable"),
            " turns it on.",
        ),
    );
}

/**
 * @param {string} role
 * @param {Permission[]} permissions
 */
function rights(role, permissions) {
    if (role === "root") {
        return h("span", {}, "everything");
    }
    const names = /** @type {Record<string, string>} */ ({
        READ: "read",
        WRITE: "write",
        READWRITE: "read and write",
    });
    return permissions.length === 0
        ? h("span", {}, "–")
        : h(
              "ul",
              "plain",
              ...permissions.map(({ access, key, end }) =>
                  h("li", {}, h("span", "quiet", `${names[access] ?? access} `), ...which(key, end)),
              ),
          );
}

/**
 * @param {Uint8Array} key
 * @param {Uint8Array} end
 */
function which(key, end) {
    const isOpen = end.length === 1 && end[0] === 0;
    if (end.length === 0) {
        return [h("a", { href: link("keys", { key }) }, name(key))];
    }
    if (isOpen && (key.length === 0 || equal(key, end))) {
        return ["all keys"];
    }
    if (equal(end, prefixEnd(key))) {
        return ["prefix ", h("a", { href: link("keys", { in: key }) }, name(key))];
    }
    return isOpen ? ["from ", name(key)] : ["from ", name(key), " up to ", name(end)];
}
