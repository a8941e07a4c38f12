// Renders text with backtick spans as code. A command such as `phalanx job describe` links to the matching page.

import { html } from "../vendor/preact.js";
import { linkTo } from "./router.js";
import { escapeText } from "./escape.js";

const DESCRIBE_COMMAND = /^phalanx (node|job|task|batch|schedule) (describe|logs) ([^\s-]\S*)$/;

/** Returns the URL of the page that shows the same as a command, if there is one. */
function pageOf(command) {
  if (command.startsWith("phalanx data show")) return linkTo("data");
  const [, page, verb, name] = DESCRIBE_COMMAND.exec(command) ?? [];
  return page && linkTo(page, page === "task" ? { task: name } : { name, tab: page === "job" && verb === "logs" ? verb : "" });
}

function Command({ text }) {
  const page = pageOf(text);
  return page ? html`<a href=${page}><code>${text}</code></a>` : html`<code>${text}</code>`;
}

export function RichText({ text }) {
  return escapeText(text).split("`").map((part, index) => (index % 2 ? html`<${Command} key=${index} text=${part} />` : part));
}
