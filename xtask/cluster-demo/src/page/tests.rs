//! Tests that the report page is well formed for any input, and shows the results.

use std::time::Duration;

use super::*;
use crate::cluster::{Kind, WorkerMoves};
use crate::protocol::Moves;
use crate::report::{Findings, tests::report};

/// Asserts that all tags are closed in the right order, and that text contains no unescaped angle brackets.
fn assert_well_formed(html: &str) {
    let mut open: Vec<&str> = Vec::new();
    let mut rest = html.strip_prefix("<!DOCTYPE html>").expect("the page starts with a doctype");
    while let Some(start) = rest.find('<') {
        let (text, tag) = rest.split_at(start);
        assert!(!text.contains('>'), "unescaped bracket in {text:?}");
        let end = tag.find('>').expect("the tag has a closing bracket");
        let inside = &tag[1..end];
        assert!(!inside.contains('<'), "nested `<` in tag {inside:?}");
        assert_eq!(inside.matches('"').count() % 2, 0, "unbalanced quotes in tag {inside:?}");
        if let Some(name) = inside.strip_prefix('/') {
            assert_eq!(open.pop(), Some(name), "tags are closed in reverse order");
        } else if !inside.ends_with('/') {
            open.push(inside.split_whitespace().next().expect("a tag has a name"));
        }
        rest = &tag[end + 1..];
    }
    assert!(open.is_empty(), "unclosed tags: {open:?}");
}

fn fixtures() -> (Report, Vec<Second>, Vec<Mark>, Vec<Snapshot>, Vec<Change>) {
    let second =
        |at_s| Second { at_s, answered: 10, failed: u64::from(at_s == 3), p50_us: 900, p99_us: 5_000 };
    let mark = |at_s, text: &str| Mark { at: Duration::from_secs(at_s), text: text.into() };
    let snapshot = |label: &str| Snapshot {
        label: label.into(),
        shares: [("control-1".to_owned(), 0.96), ("control-2".to_owned(), 0.04)].into(),
        hosts: [("worker-5".to_owned(), "control-1".to_owned())].into(),
    };
    let change = Change {
        kind: Kind::Joined,
        node: "control-<4>".into(),
        at_s: 2.0,
        settled_s: Some(12.5),
        workers: Some(WorkerMoves { moved: 2, ideal: 1 }),
        partitions: Some(Moves { partitions: 21_999, ideal: 21_845 }),
    };
    (
        report(Findings::default()),
        (0..30).map(second).collect(),
        vec![
            mark(2, "killed <script>alert(1)</script> & \"more\""),
            mark(5, "started control node control-4"),
        ],
        vec![snapshot("at the start"), snapshot("a < b")],
        vec![change.clone(), Change { settled_s: None, workers: None, partitions: None, ..change }],
    )
}

#[test]
fn page_is_well_formed_and_shows_the_results() {
    let (report, seconds, marks, snapshots, changes) = fixtures();
    let html = standalone(&render_results(&Page {
        report: &report,
        failures: vec!["1 < 2".into()],
        seconds: seconds.iter().collect(),
        marks: &marks,
        snapshots: &snapshots,
        changes: &changes,
    }));
    assert_well_formed(&html);
    assert_eq!(html.matches("class=\"mark\"").count(), 2, "each change has a marker");
    for shown in [
        "5.0 s: started control node control-4",
        "&lt;script&gt;",
        "control-2 4.0 %, 0 w",
        ">w5<",
        "2 workers",
        "1 ideal",
        "21999 partitions",
        "21845 ideal",
        "settled after 12.5 s",
        "the next change began before",
        "Does not hold: 1 &lt; 2",
        "formed_ms",
        "1 failed",
    ] {
        assert!(html.contains(shown), "{shown} is missing in {html}");
    }
    for outside in ["<script", "http:", "https:", "src=", "href=", "@import", "url("] {
        assert!(
            !html.contains(outside),
            "found {outside}, but the page must not run scripts or load resources"
        );
    }
}

#[test]
fn empty_page_is_well_formed() {
    let report = report(Findings::default());
    let nothing = Page {
        report: &report,
        failures: Vec::new(),
        seconds: Vec::new(),
        marks: &[],
        snapshots: &[],
        changes: &[],
    };
    let html = standalone(&render_results(&nothing));
    assert_well_formed(&html);
    assert!(!html.contains("NaN") && html.contains("Everything holds"));
}
