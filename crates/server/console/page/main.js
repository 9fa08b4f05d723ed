// Shows the view that the address names, and asks for a login when the member wants one.

import { ApiError, logout, needsLogin, token, user } from "./api.js";
import { closeDialogs, hasDialog, notify } from "./dialog.js";
import { h, messageOf } from "./dom.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { loginForm } from "./login.js";
import { overview } from "./overview.js";
import { quotas } from "./quotas.js";
import { forgetRights } from "./rights.js";
import { link, parse } from "./route.js";
import { settings } from "./settings.js";
import { space } from "./space.js";
import { users } from "./users.js";
import { warnWhileUnhealthy } from "./view.js";
import { forgetWatches, watch } from "./watch.js";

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
/** The user for whom the view was drawn. */
let shownUser = user();
/** Whether a call of the view has lacked a login while a dialog was open. */
let lackedLogin = false;

function show() {
    const { view, parameters } = parse(location.hash);
    const name = Object.hasOwn(VIEWS, view) ? view : "overview";
    if (name === shown && update?.(parameters)) {
        return;
    }
    start(name);
    if (user() !== shownUser) {
        shownUser = user();
        forgetWatches();
    }
    update = VIEWS[name].view(main, parameters, leaving.signal);
    if (VIEWS[name].hasWatch) {
        warnWhileUnhealthy(stale, leaving.signal);
    }
}

/** Shows the view anew, even if its address is the same. */
function restart() {
    update = undefined;
    show();
}

/**
 * Ends the last view, and marks the new one.
 * @param {string} name
 */
function start(name) {
    leaving.abort();
    leaving = new AbortController();
    update = undefined;
    lackedLogin = false;
    forgetRights();
    const isOther = name !== shown;
    shown = name;
    document.title = `${VIEWS[name].title} – etcd-rs console`;
    navigation.replaceChildren(
        ...Object.entries(VIEWS).map(([view, { title }]) =>
            h("a", { href: link(view), "aria-current": view === name && "page" }, title),
        ),
    );
    const button = token()
        ? h("button", { type: "button", click: leave }, "Log out")
        : h("button", { type: "button", click: askForLogin }, "Change user");
    session.replaceChildren(...(user() ? [h("bdi", {}, user()), button] : []));
    if (isOther) {
        window.scrollTo(0, 0);
    }
}

function leave() {
    logout();
    forgetWatches();
    if (settings.user) {
        restart();
    } else {
        askForLogin();
    }
}

function askForLogin() {
    start(shown);
    const form = loginForm(restart);
    main.replaceChildren(form);
    form.querySelector("input")?.focus();
}

document.addEventListener("login", () => {
    if (hasDialog()) {
        // The dialog asks for the login itself, and keeps its input.
        lackedLogin = true;
    } else if (!main.querySelector(".login")) {
        // Several calls can fail for the same reason.
        logout();
        askForLogin();
    }
});
document.addEventListener(
    "close",
    () => {
        if (!hasDialog() && (lackedLogin || user() !== shownUser)) {
            restart();
        }
    },
    { capture: true },
);
// A click whose work fails before it shows anything.
window.addEventListener("unhandledrejection", (event) => {
    if (event.reason instanceof ApiError) {
        event.preventDefault();
    }
    if (needsLogin(event.reason)) {
        document.dispatchEvent(new Event("login"));
    } else {
        notify(messageOf(event.reason));
    }
});
window.addEventListener("hashchange", () => {
    closeDialogs();
    show();
});
document.addEventListener("click", (event) => {
    const target = /** @type {Element} */ (event.target);
    if (target.closest(".skip")) {
        // The fragment of the address names the view, so it must stay.
        event.preventDefault();
        main.focus();
    } else if (target.closest("nav a")?.getAttribute("href") === location.hash) {
        restart();
    }
});
// The browser keeps a page for its Back button, with open streams. It has only six connections to a member.
window.addEventListener("pagehide", () => leaving.abort());
window.addEventListener("pageshow", ({ persisted }) => persisted && restart());
show();
