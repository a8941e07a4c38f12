//! Checks the Prometheus alerts and the Grafana dashboard against the metrics that nodes export.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use phalanx::{Config, Control, MetricFamily, MetricKind, Secret, SystemEntropy};
use serde_json::Value;

use crate::files::files;

/// The prefix of all metric names, which distinguishes them from PromQL functions, labels and keywords.
const PREFIX: &str = "phalanx_";

/// Returns the series names of a metric family.
fn series(family: &MetricFamily) -> Vec<String> {
    match family.kind {
        MetricKind::Histogram => ["_bucket", "_sum", "_count"].map(|end| family.name.clone() + end).into(),
        _ => vec![family.name.clone()],
    }
}

/// Returns the metric names that occur in `text`.
fn names(text: &str) -> BTreeSet<&str> {
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.split(|c: char| !is_of_name(c)).filter(|word| word.starts_with(PREFIX)).collect()
}

#[tokio::test]
async fn each_name_in_alerts_and_boards_is_one_that_nodes_tell() {
    let secret = Secret::generate(&SystemEntropy::new());
    let control = Control::builder("media", &secret).id("c").listen("127.0.0.1:0").config(Config::local());
    let families = control.start().await.unwrap().metrics().read().await;
    // Descriptions refer to a histogram by its family name, so allow that too.
    let told: BTreeSet<String> =
        families.iter().flat_map(|family| [series(family), vec![family.name.clone()]].concat()).collect();
    for file in files("prometheus", "yaml").into_iter().chain(files("grafana", "json")) {
        let text = fs::read_to_string(&file).unwrap();
        let named = names(&text);
        assert!(named.len() >= 10, "{}: {named:?}", file.display());
        let unknown: Vec<&&str> = named.iter().filter(|name| !told.contains(**name)).collect();
        assert!(unknown.is_empty(), "{}: {unknown:?}", file.display());
    }
}

#[test]
fn the_board_is_one_for_any_data_source() {
    for file in files("grafana", "json") {
        let board: Value = serde_json::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        let panels = board["panels"].as_array().unwrap();
        let mut ids = BTreeSet::new();
        for panel in panels {
            assert!(ids.insert(panel["id"].as_u64().unwrap()), "{panel:#}");
            if panel["type"] != "row" {
                assert_eq!(panel["datasource"]["uid"], "${datasource}", "{panel:#}");
                assert!(!panel["targets"].as_array().unwrap().is_empty(), "{panel:#}");
            }
            let place = &panel["gridPos"];
            assert!(place["x"].as_u64().unwrap() + place["w"].as_u64().unwrap() <= 24, "{panel:#}");
        }
    }
}

/// Tests that are skipped if `promtool` is not installed.
mod promtool {
    use super::*;

    fn run(arguments: &[&str]) {
        let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
        let said = Command::new("promtool").args(arguments).current_dir(here).output().unwrap();
        let words = [said.stdout, said.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(said.status.success(), "{}", words.concat());
    }

    #[test]
    fn each_alert_fires_for_its_reason_and_not_before() {
        run(&["check", "rules", "../../deploy/prometheus/alerts.yaml"]);
        run(&["test", "rules", "alerts.yaml"]);
    }
}
