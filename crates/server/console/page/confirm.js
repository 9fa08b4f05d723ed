// The dialog of a change. It never lets a change look undone that may still take effect.

import { ApiError, isDenied, needsLogin } from "./api.js";
import { ask, notice, notify } from "./dialog.js";
import { messageOf } from "./dom.js";
import { loginDialog } from "./login.js";

const MAY_APPLY = "The change may still take effect.";

/**
 * As `ask`, for work that changes the cluster. Without a valid login, it asks for one and repeats the work.
 * Work that reads before it writes passes its signal to the read, so that nothing is sent after Cancel.
 * @param {import("./dialog.js").Question} question
 */
export function confirmChange(question) {
    /** @type {import("./dialog.js").Question["work"]} */
    const attempt = async (form, closed) => {
        /** @type {HTMLElement | undefined} */
        let warning;
        const warn = () => (warning = notice(`The request cannot be canceled. ${MAY_APPLY}`));
        closed.addEventListener("abort", warn);
        try {
            await question.work(form, closed);
            if (warning) {
                notify("The change has taken effect, although its dialog was closed.", { stays: true });
            }
        } catch (error) {
            const isOpen = error instanceof ApiError && error.isUnavailable;
            const failure = isOpen ? new Error(`${error.message.replace(/\.?$/, ".")} ${MAY_APPLY}`) : error;
            if (warning && error !== closed.reason) {
                notify(isOpen ? messageOf(failure) : "The change was not made.", { stays: isOpen });
            }
            throw isDenied(error) ? new Error("You have no permission to make this change.") : failure;
        } finally {
            closed.removeEventListener("abort", warn);
            warning?.remove();
        }
    };
    return ask({
        ...question,
        work: (form, closed) =>
            attempt(form, closed).catch(async (error) => {
                // A call that lacks a login has changed nothing.
                if (!needsLogin(error) || closed.aborted || !(await loginDialog()) || closed.aborted) {
                    throw error;
                }
                return attempt(form, closed);
            }),
    });
}
