// What the member's flags let the console offer, and the user whom the client certificate logs in, if any.

/** @type {{write: boolean, user: string}} */
export const settings = await (await fetch("settings.json")).json();
