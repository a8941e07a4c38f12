// The Report page: the HTML report that is embedded in a recording.

import { html, useEffect, useRef } from "../vendor/preact.js";
import { PageHeader } from "../parts/header.js";
import { recording } from "../parts/recording.js";

export function Report() {
  const container = useRef(null);
  useEffect(() => {
    // The shadow root keeps the report's styles from affecting the dashboard.
    container.current.attachShadow({ mode: "open" }).innerHTML = recording.report;
  }, []);
  return html`<${PageHeader} title="Report" /><div ref=${container}></div>`;
}
