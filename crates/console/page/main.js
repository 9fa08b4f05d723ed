// Shows the view that the address names, and asks for a login when the member wants one.

import { hasToken, login, logout, user } from "./api.js";
import { field, notify } from "./dialog.js";
import { h, problem } from "./dom.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { overview } from "./overview.js";
import { quotas } from "./quotas.js";
import { link, parse } from "./route.js";
import { settings } from "./settings.js";
import { space } from "./space.js";
import { users } from "./users.js";
import { warnWhileUnhealthy } from "./view.js";
import { watch } from "./watch.js";

/**
 * Fills the page. A view may return a function that shows other parameters without a new start; it returns
 * false if it cannot.
 * @typedef {(root: HTMLElement, parameters: import("./route.js").Parameters, signal: AbortSignal)
 *     => ((parameters: import("./route.js").Parameters) => boolean) | void} View
 */

/** @type {Record<string, {title: string, view: View, hasWatch?: boolean}>} */
const VIEWS = {
    overview: { title: "Overview", view: overview },
    keys: { title: "Keys", view: keys, hasWatch: true },
    watch: { title: "Watch", view: watch, hasWatch: true },
    leases: { title: "Leases", view: leases },
    users: { title: "Users", view: users },
    space: { title: "Space", view: space },
    quotas: { title: "Quotas", view: quotas },
};

const main = /** @type {HTMLElement} */ (document.querySelector("main"));
const navigation = /** @type {HTMLElement} */ (document.querySelector("header nav"));
const session = /** @type {HTMLElement} */ (document.querySelector(".session"));
const stale = /** @type {HTMLElement} */ (document.querySelector(".stale"));

let leaving = new AbortController();
let shown = "";
/** @type {ReturnType<View>} */
let update;

function show() {
    const { view, parameters } = parse(location.hash);
    const name = view in VIEWS ? view : "overview";
    if (name === shown && update?.(parameters)) {
        return;
    }
    start(name);
    update = VIEWS[name].view(main, parameters, leaving.signal);
    if (VIEWS[name].hasWatch) {
        warnWhileUnhealthy(stale, leaving.signal);
    }
}

/**
 * Ends the last view, and marks the new one.
 * @param {string} name
 */
function start(name) {
    leaving.abort();
    leaving = new AbortController();
    update = undefined;
    const isOther = name !== shown;
    shown = name;
    document.title = `${VIEWS[name].title} – etcd-rs console`;
    navigation.replaceChildren(
        ...Object.entries(VIEWS).map(([view, { title }]) =>
            h("a", { href: link(view), "aria-current": view === name && "page" }, title),
        ),
    );
    const button = hasToken()
        ? h("button", { type: "button", click: leave }, "Log out")
        : h("button", { type: "button", click: askForLogin }, "Change user");
    session.replaceChildren(...(user() ? [h("bdi", {}, user()), button] : []));
    if (isOther) {
        window.scrollTo(0, 0);
    }
}

function leave() {
    logout();
    if (settings.user) {
        update = undefined;
        show();
    } else {
        askForLogin();
    }
}

function askForLogin() {
    start(shown);
    const outcome = h("div", {});
    const form = h(
        "form",
        "login",
        h("h1", {}, "Log in"),
        field("Name", { name: "name", autocomplete: "username", required: true }),
        field("Password", { name: "password", type: "password", autocomplete: "current-password" }),
        outcome,
        h("button", { type: "submit", class: "primary" }, "Log in"),
    );
    form.addEventListener("submit", async (event) => {
        event.preventDefault();
        const entered = new FormData(form);
        try {
            await login(String(entered.get("name")), String(entered.get("password")));
            show();
        } catch (error) {
            outcome.replaceChildren(problem(error));
        }
    });
    main.replaceChildren(form);
    form.querySelector("input")?.focus();
}

document.addEventListener("login", () => {
    // Several calls can fail for the same reason.
    if (!main.querySelector(".login")) {
        logout();
        askForLogin();
    }
});
// A click whose work fails before it shows anything.
window.addEventListener("unhandledrejection", ({ reason }) => notify(reason?.message ?? String(reason)));
window.addEventListener("hashchange", show);
// The browser keeps a page for its Back button, with open streams. It has only six connections to a member.
window.addEventListener("pagehide", () => leaving.abort());
window.addEventListener("pageshow", ({ persisted }) => {
    if (persisted) {
        update = undefined;
        show();
    }
});
show();
