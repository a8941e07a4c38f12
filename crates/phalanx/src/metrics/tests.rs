//! Tests of the metric definitions, their reference page, and the metrics that nodes export.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use super::names::{DEFINITIONS, Nodes};
use super::*;
use crate::{Config, Control, Secret, SystemEntropy, Worker, job_class, request_fn};

/// The timeout for each step of a test, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn definitions_follow_prometheus_conventions() {
    let mut names: Vec<&str> = DEFINITIONS.iter().map(|family| family.name).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "metric names must be unique");
    for family in DEFINITIONS {
        let name = family.name;
        assert!(name.starts_with("phalanx_") && !name.contains("__"), "{name}");
        assert_eq!(name.ends_with("_total"), family.kind == MetricKind::Counter, "{name}");
        assert!(family.kind != MetricKind::Histogram || name.ends_with("_seconds"), "{name}");
        // A quote would need different escaping in the Prometheus and OpenMetrics formats.
        assert!(family.help.ends_with('.') && !family.help.contains(['"', '\\', '\n']), "{name}");
        // Prometheus reserves these labels.
        assert!(!family.labels.iter().any(|label| ["job", "instance", "le"].contains(label)), "{name}");
    }
}

/// The marker before the generated tables in the reference page.
const BEGIN: &str =
    "<!-- made of the list of names by the test metrics::tests; write anew with PHALANX_WRITE_PAGES=1 -->\n";
const END: &str = "<!-- end of the names -->\n";

fn tables() -> String {
    let mut page = String::new();
    for (nodes, title) in [(Nodes::All, "Each node"), (Nodes::Control, "Control nodes")] {
        write!(page, "\n### {title}\n\n| name | kind | labels | |\n|---|---|---|---|\n").unwrap();
        for family in DEFINITIONS.iter().filter(|family| family.nodes == nodes) {
            let kind = format!("{:?}", family.kind).to_lowercase();
            let labels: Vec<String> = family.labels.iter().map(|label| format!("`{label}`")).collect();
            writeln!(page, "| `{}` | {kind} | {} | {} |", family.name, labels.join(", "), family.help)
                .unwrap();
        }
    }
    page + "\n"
}

#[test]
fn reference_page_lists_all_metrics() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page has the start marker");
    let (actual, after) = rest.split_once(END).expect("the page has the end marker");
    let expected = tables();
    if std::env::var_os("PHALANX_WRITE_PAGES").is_some() {
        std::fs::write(&path, format!("{before}{BEGIN}{expected}{END}{after}")).unwrap();
    } else {
        assert_eq!(actual, expected, "run this test with PHALANX_WRITE_PAGES=1, and review the diff");
    }
}

job_class! { struct Double = "double", version 1 { request: u64 => u64 } }

/// Sums the series of the metric `name` that have all of these label values.
fn sum(families: &[MetricFamily], name: &str, labels: &[&str]) -> f64 {
    let family = families.iter().find(|family| family.name == name).expect(name);
    let has_all =
        |series: &&MetricSeries| labels.iter().all(|label| series.labels.iter().any(|is| is == label));
    let number = |series: &MetricSeries| match &series.value {
        MetricValue::Number(number) => *number,
        MetricValue::Steps { count, .. } => *count as f64,
    };
    family.series.iter().filter(has_all).map(number).sum()
}

#[tokio::test]
async fn nodes_export_all_families_from_the_start_and_count_each_call_once() {
    let secret = Secret::generate(&SystemEntropy::new());
    let control = Control::builder("media", &secret).id("c").listen("127.0.0.1:0").config(Config::local());
    let control = control.start().await.unwrap();
    let worker = Worker::builder("media", &secret).id("w").listen("127.0.0.1:0").config(Config::local());
    let worker = worker.peers(control.local_addr()).job::<Double>(request_fn(async |n: u64| Ok(2 * n)));
    let worker = worker.start().await.unwrap();
    timeout(TIMEOUT, worker.wait_ready()).await.unwrap().unwrap();

    // Families with these labels have no series until a label value occurs.
    let later = ["name", "set", "strategy", "resource", "class", "peer"];
    for (metrics, nodes) in [(control.metrics(), 2), (worker.metrics(), 1)] {
        let families = timeout(TIMEOUT, metrics.read()).await.unwrap();
        let expected = DEFINITIONS.iter().filter(|family| nodes == 2 || family.nodes == Nodes::All);
        assert_eq!(families.len(), expected.count());
        let is_empty = |family: &&MetricFamily| {
            family.series.is_empty() && !family.labels.iter().any(|label| later.contains(&label.as_str()))
        };
        let empty: Vec<&str> = families.iter().filter(is_empty).map(|family| &*family.name).collect();
        assert!(empty.is_empty(), "{empty:?}");
    }

    assert_eq!(control.worker(worker.id()).request::<Double>(21).await, Ok(42));
    let of_control = control.metrics().read().await;
    assert_eq!(sum(&of_control, "phalanx_calls_total", &["double", "request", "done"]), 1.0);
    assert_eq!(sum(&of_control, "phalanx_call_duration_seconds", &["double"]), 1.0);
    assert_eq!(sum(&of_control, "phalanx_workers", &["ready"]), 2.0);
    assert_eq!(sum(&of_control, "phalanx_links", &["quic", "worker"]), 1.0);
    assert_eq!(sum(&of_control, "phalanx_ready", &[]), 1.0);
    // Fetch over the link, as for a scraper that cannot reach the worker.
    let of_worker = timeout(TIMEOUT, control.metrics_of(worker.id())).await.unwrap().unwrap();
    assert_eq!(sum(&of_worker, "phalanx_handler_duration_seconds", &["double"]), 1.0);
    assert_eq!(sum(&of_worker, "phalanx_build_info", &["worker"]), 1.0);
    let own = control.metrics_of(control.id()).await.unwrap();
    assert_eq!(sum(&own, "phalanx_build_info", &["control"]), 1.0);

    let metrics = worker.metrics();
    worker.shutdown().await;
    drop(worker);
    assert!(metrics.read().await.is_empty(), "the metrics handle must not keep the node running");
}
