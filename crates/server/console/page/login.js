// Asks for a name and a password: instead of a view, or on top of a dialog whose input must stay.

import { login, user } from "./api.js";
import { ask, field } from "./dialog.js";
import { h, problem } from "./dom.js";

/** @param {string} name */
function fields(name) {
    return [
        field("Name", { name: "name", value: name, autocomplete: "username", required: true }),
        field("Password", {
            name: "password",
            type: "password",
            autocomplete: "current-password",
            autofocus: name !== "",
        }),
    ];
}

/** @param {FormData} form */
function submit(form) {
    return login(String(form.get("name")), String(form.get("password")));
}

/** @param {() => void} then runs after the login */
export function loginForm(then) {
    const outcome = h("div", {});
    const form = h(
        "form",
        "login",
        h("h1", {}, "Log in"),
        ...fields(""),
        outcome,
        h("button", { type: "submit", class: "primary" }, "Log in"),
    );
    form.addEventListener("submit", async (event) => {
        event.preventDefault();
        try {
            await submit(new FormData(form));
            then();
        } catch (error) {
            outcome.replaceChildren(problem(error));
        }
    });
    return form;
}

/** Resolves to whether the user has logged in. */
export function loginDialog() {
    const why = user() ? "Your login has expired." : "The cluster now requires a login.";
    return ask({
        title: "Log in",
        action: "Log in",
        content: [h("p", {}, `${why} Log in to send your change.`), ...fields(user())],
        work: submit,
    });
}
