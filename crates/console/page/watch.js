// Shows changes below a prefix as they happen.

import { fromText, range, shown, start, toText } from "./bytes.js";
import { field } from "./dialog.js";
import { h, name } from "./dom.js";
import { watch as events } from "./events.js";
import { kubernetes } from "./kubernetes.js";
import { link } from "./route.js";
import { plural, size, timeOfDay } from "./units.js";
import { fill } from "./view.js";

/** @typedef {import("./events.js").Change} Change */

/** How many changes are kept in the page. */
const KEPT = 200;
/** How many bytes of a value are shown. */
const PREVIEW = 120;

/**
 * @param {HTMLElement} root
 * @param {import("./route.js").Parameters} parameters
 * @param {AbortSignal} signal
 */
export function watch(root, parameters, signal) {
    const prefix = parameters.get("in");
    const form = h(
        "form",
        "row",
        field("Prefix", {
            name: "in",
            value: toText(prefix ?? new Uint8Array()) ?? "",
            placeholder: "all keys",
        }),
        h("button", { type: "submit", class: "primary" }, prefix ? "Watch again" : "Watch"),
        prefix && h("a", { class: "button", href: link("watch") }, "Stop"),
    );
    form.addEventListener("submit", (event) => {
        event.preventDefault();
        const next = link("watch", { in: fromText(String(new FormData(form).get("in"))) });
        if (next === location.hash) {
            window.dispatchEvent(new HashChangeEvent("hashchange"));
        }
        location.hash = next;
    });
    root.replaceChildren(h("h1", {}, "Watch"), form);
    if (prefix) {
        show(root, prefix, signal);
    }
}

/**
 * @param {HTMLElement} root
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 */
function show(root, prefix, signal) {
    const status = h("p", { class: "quiet", role: "status" }, "Connecting…");
    const rows = h("tbody", {});
    const head = ["Time", "Change", "Key", "Value"].map((title) => h("th", { scope: "col" }, title));
    const table = h(
        "div",
        { class: "scroll", hidden: true },
        h(
            "table",
            { class: "events stack", "aria-label": "Changes" },
            h("thead", {}, h("tr", {}, ...head)),
            rows,
        ),
    );
    root.append(status, table);
    let known = 0;
    fill(status, signal, async () => {
        for await (const changes of events(range(prefix), signal)) {
            // More rows than are kept need not be made.
            rows.prepend(...changes.slice(-KEPT).reverse().map(row));
            while (rows.childElementCount > KEPT) {
                rows.lastElementChild?.remove();
            }
            known += changes.length;
            table.hidden = known === 0;
            status.textContent =
                known === 0
                    ? "Waiting for changes."
                    : `${plural(known, "change")}${known > KEPT ? `; the latest ${KEPT} are shown` : ""}.`;
        }
        return null;
    });
}

/** @param {Change} change */
function row(change) {
    const what = change.isDelete ? "deleted" : change.version === "1" ? "created" : "changed";
    const object = kubernetes(change.value);
    const part = object ? new Uint8Array() : start(change.value, PREVIEW);
    return h(
        "tr",
        {},
        h("td", "time", timeOfDay(Date.now())),
        h("td", {}, h("span", { class: `mark ${what}` }, what)),
        h("td", {}, h("a", { href: link("keys", { key: change.key }) }, name(change.key))),
        h(
            "td",
            "preview",
            h("bdi", {}, object ? `${object.kind} ${object.name}`.slice(0, PREVIEW) : shown(part)),
            part.length < change.value.length && h("span", "quiet", ` … ${size(change.value.length)}`),
        ),
    );
}
