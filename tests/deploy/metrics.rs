//! Checks the Prometheus alerts and the Grafana dashboard against the metrics that nodes export.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use phalanx::{Config, Control, MetricFamily, MetricKind, Secret, SystemEntropy};
use serde_json::Value;

use crate::deploy::files::files;

/// The prefixes of metric names, which distinguish them from PromQL functions, labels and keywords.
const PREFIXES: [&str; 2] = ["phalanx_", "process_"];

/// Returns the series names of a metric family.
fn series(family: &MetricFamily) -> Vec<String> {
    match family.kind {
        MetricKind::Histogram => ["_bucket", "_sum", "_count"].map(|end| family.name.clone() + end).into(),
        _ => vec![family.name.clone()],
    }
}

/// Returns the metric names that occur in `text`.
fn names(text: &str) -> BTreeSet<&str> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.split(|c: char| !is_name_char(c))
        .filter(|token| PREFIXES.iter().any(|prefix| token.starts_with(prefix)))
        .collect()
}

#[tokio::test]
async fn alerts_and_dashboards_use_only_exported_metrics() {
    let secret = Secret::generate(&SystemEntropy::new());
    let control = Control::builder("media", &secret).id("c").listen("127.0.0.1:0").config(Config::local());
    let families = control.start().await.unwrap().metrics().read().await;
    // Descriptions refer to a histogram by its family name, so allow that too.
    let exported: BTreeSet<String> =
        families.iter().flat_map(|family| [series(family), vec![family.name.clone()]].concat()).collect();
    for file in files("prometheus", "yaml").into_iter().chain(files("grafana", "json")) {
        let text = fs::read_to_string(&file).unwrap();
        let named = names(&text);
        assert!(named.len() >= 10, "{}: {named:?}", file.display());
        let unknown: Vec<&&str> = named.iter().filter(|name| !exported.contains(**name)).collect();
        assert!(unknown.is_empty(), "{}: {unknown:?}", file.display());
    }
}

#[test]
fn each_alert_has_a_test_case() {
    let (rules, cases) = (include_str!("../../deploy/prometheus/alerts.yaml"), include_str!("alerts.yaml"));
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(cases.contains(&format!("alertname=\"{alert}\"")), "add a case for {alert} to alerts.yaml");
    }
}

#[test]
fn dashboard_works_with_any_data_source() {
    for file in files("grafana", "json") {
        let dashboard: Value = serde_json::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        let panels = dashboard["panels"].as_array().unwrap();
        let mut ids = BTreeSet::new();
        for panel in panels {
            assert!(ids.insert(panel["id"].as_u64().unwrap()), "{panel:#}");
            if panel["type"] != "row" {
                assert_eq!(panel["datasource"]["uid"], "${datasource}", "{panel:#}");
                assert!(!panel["targets"].as_array().unwrap().is_empty(), "{panel:#}");
            }
            let position = &panel["gridPos"];
            assert!(position["x"].as_u64().unwrap() + position["w"].as_u64().unwrap() <= 24, "{panel:#}");
        }
    }
}

/// Tests that are skipped if `promtool` is not installed.
mod promtool {
    use super::*;

    fn run(arguments: &[&str]) {
        let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
        let output = Command::new("promtool").args(arguments).current_dir(here).output().unwrap();
        let streams =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(output.status.success(), "{}", streams.concat());
    }

    #[test]
    #[ignore = "needs: promtool"]
    fn each_alert_fires_only_when_its_condition_holds() {
        run(&["check", "rules", "../../deploy/prometheus/alerts.yaml"]);
        run(&["test", "rules", "alerts.yaml"]);
    }
}
