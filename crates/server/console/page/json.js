// Indents JSON without parsing its numbers, which can be longer than those of JavaScript.

/**
 * Returns null if the text is no JSON object or array.
 * @param {string} text
 */
export function indented(text) {
    if (!/^\s*[[{]/.test(text)) {
        return null;
    }
    try {
        JSON.parse(text);
    } catch {
        return null;
    }
    const tokens = text.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s[\]{},:"]+/gs) ?? [];
    let depth = 0;
    /** @type {string[]} */
    const out = [];
    const line = () => `\n${"  ".repeat(depth)}`;
    tokens.forEach((token, at) => {
        const isEmpty = "{[".includes(tokens[at - 1]) && "}]".includes(token);
        if (token === "{" || token === "[") {
            depth++;
            out.push(token, "}]".includes(tokens[at + 1]) ? "" : line());
        } else if (token === "}" || token === "]") {
            depth--;
            out.push(isEmpty ? "" : line(), token);
        } else if (token === ",") {
            out.push(token, line());
        } else {
            out.push(token === ":" ? ": " : token);
        }
    });
    return out.join("");
}
