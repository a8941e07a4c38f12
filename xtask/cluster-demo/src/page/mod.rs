//! The HTML report: a single file with the demo's results and plots, and with `--with dashboard` a recording of that.

mod plot;

use std::fmt::Write;

use crate::cluster::{Change, Second, Snapshot};
use crate::demo::{Demo, Mark};
use crate::options::Options;
use crate::report::Report;
use plot::{colour, escaped};

const STYLE: &str = ":host,body{font:15px/1.5 system-ui,sans-serif;max-width:960px;margin:0 auto;padding:0 1em 1em;\
color:#111;background:#fff}h1{font-size:1.5em}h2{font-size:1.15em;margin:1.6em 0 .4em}svg{width:100%;height:auto;\
font-size:12px}text{fill:#374151}.left{text-anchor:end}.right{text-anchor:start}.number,.inside{text-anchor:middle}\
.inside{fill:#fff}.grid{stroke:#e5e7eb}.mark{stroke:#dc2626;stroke-dasharray:3 3}.failed{fill:#dc2626}polyline{fill:\
none;stroke-width:2}.p50{stroke:#0e7490}.p99{stroke:#b45309}.p50-text{fill:#0e7490}.p99-text{fill:#b45309}\
path{fill:none;stroke-width:22}table{border-collapse:collapse}td,th{text-align:left;padding:.15em 1em .15em 0}ol{columns:2;font-size:.9em}\
.good{color:#15803d}.bad{color:#dc2626;font-weight:bold}i{display:inline-block;width:.8em;height:.8em;margin:0 .3em}";

/// Makes the recorded dashboard open on the results, unless the URL names another page.
const OPEN_RESULTS: &str =
    r##"<script>location.hash || history.replaceState(null, "", "#/report")</script>"##;

/// The data that the report page shows.
struct Page<'a> {
    report: &'a Report,
    failures: Vec<String>,
    seconds: Vec<&'a Second>,
    marks: &'a [Mark],
    snapshots: &'a [Snapshot],
    changes: &'a [Change],
}

/// Renders the HTML report, which opens on the results.
pub(crate) fn write(demo: &Demo, report: &Report, options: &Options) -> String {
    let results = render_results(&Page {
        report,
        failures: report.failures(options),
        seconds: demo.cluster.samples.seconds.iter().collect(),
        marks: &demo.journal.marks,
        snapshots: &demo.changes.snapshots,
        changes: &demo.changes.settled,
    });

    #[cfg(feature = "services")]
    if let Some(record) = &demo.record {
        return record.page(&results).replacen("</head>", &format!("{OPEN_RESULTS}</head>"), 1);
    }
    standalone(&results)
}

/// Wraps the results in an HTML document without the dashboard.
fn standalone(results: &str) -> String {
    let head = "<head><meta charset=\"utf-8\"/><meta name=\"viewport\" content=\"width=device-width\"/><title>Phalanx demo results</title></head>";
    format!("<!DOCTYPE html>\n<html lang=\"en\">{head}<body>{results}</body></html>\n")
}

/// Renders the results as an HTML fragment with its own styles, no scripts and no external resources.
fn render_results(page: &Page<'_>) -> String {
    let mut html = format!("<style>{STYLE}</style><h2>Demo results</h2>");
    verdict(&mut html, page);

    html.push_str(
        "<h2>The ring</h2><p>Each control node (c) owns a share of the ring's partitions, which is drawn as one arc, and \
         hosts the workers (w) beside it. A worker that has just moved has a rim in the colour of its former host.</p>",
    );
    html.push_str(&plot::rings(page.snapshots));
    shares_table(&mut html, page.snapshots);

    html.push_str(
        "<h2>Requests</h2><p>Median and 99th percentile latency per second. A red dot marks a second \
         with failed requests, and a dashed line marks a change to the cluster.</p>",
    );
    html.push_str(&plot::latencies(&page.seconds, page.marks));
    html.push_str("<ol>");
    for mark in page.marks {
        add(&mut html, format_args!("<li>{:.1} s: {}</li>", mark.at.as_secs_f64(), escaped(&mark.text)));
    }
    html.push_str("</ol>");

    html.push_str(
        "<h2>Moves compared with the ideal</h2><p>The ideal is the minimum that any placement must \
         move: everything that a departing node owned, or everything that a new node now owns.</p>",
    );
    html.push_str(&plot::moves(page.changes));
    changes_table(&mut html, page.changes);
    html.push_str("<h2>All measurements</h2><table>");
    if let Ok(serde_json::Value::Object(numbers)) = serde_json::to_value(page.report) {
        numbers
            .iter()
            .filter(|(name, _)| *name != "changes")
            .for_each(|(name, value)| row(&mut html, name, value));
    }
    html.push_str("</table>");
    html
}

fn add(html: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a string never fails.
    let _ = html.write_fmt(text);
}

fn verdict(html: &mut String, page: &Page<'_>) {
    let report = page.report;
    add(
        html,
        format_args!(
            "<p>The cluster ran as processes on one machine. Initial control nodes: {}, initial \
             workers: {}. Requests: {} answered, {} failed. Files: {}, full passes: {}, bytes verified: \
             {}, wrong results: {}.</p>",
            report.controls,
            report.workers,
            report.requests,
            report.requests_failed,
            report.files,
            report.passes,
            report.bytes,
            report.mismatches
        ),
    );
    if page.failures.is_empty() {
        html.push_str("<p class=\"good\">Everything holds: all checks passed.</p>");
    } else {
        let failures = escaped(&page.failures.join("; "));
        add(html, format_args!("<p class=\"bad\">Does not hold: {failures}</p>"));
    }
}

fn shares_table(html: &mut String, snapshots: &[Snapshot]) {
    html.push_str("<table>");
    for snapshot in snapshots {
        add(html, format_args!("<tr><th>{}</th>", escaped(&snapshot.label)));
        for (control, share) in &snapshot.shares {
            let workers = snapshot.workers_of(control);
            let (fill, control, percent) = (colour(control), escaped(control), 100.0 * share);
            add(
                html,
                format_args!(
                    "<td><i style=\"background:{fill}\"></i>{control} {percent:.1} %, {workers} w</td>"
                ),
            );
        }
        html.push_str("</tr>");
    }
    html.push_str("</table>");
}

fn changes_table(html: &mut String, changes: &[Change]) {
    html.push_str("<table>");
    for change in changes {
        let settled = match change.settled_s {
            Some(settled_s) => format!("settled after {settled_s:.1} s"),
            None => "the next change began before this one settled".to_owned(),
        };
        let (node, verb) = (escaped(&change.node), change.kind.verb());
        add(
            html,
            format_args!("<tr><th>{node} {verb}</th><td>at {:.1} s</td><td>{settled}</td></tr>", change.at_s),
        );
    }
    html.push_str("</table>");
}

/// Appends a table row for `value`, or one row per field if it is an object.
fn row(html: &mut String, name: &str, value: &serde_json::Value) {
    match value {
        serde_json::Value::Object(inner) => {
            inner.iter().for_each(|(key, value)| row(html, &format!("{name}.{key}"), value));
        }
        serde_json::Value::Null => {}
        value => {
            let (name, value) = (escaped(name), escaped(value.to_string().trim_matches('"')));
            add(html, format_args!("<tr><td>{name}</td><td>{value}</td></tr>"));
        }
    }
}

#[cfg(test)]
mod tests;
