//! Exposes a node's metrics through a `prometheus-client` registry.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::{MetricFamily, MetricKind, MetricValue, NodeMetrics};

/// Allows passing the metrics to `Registry::register_collector`. Each scrape calls
/// [`read_blocking`](NodeMetrics::read_blocking). The `process_*` metrics are omitted, because they would collide
/// with those of the application, or of another node in the same process.
impl Collector for NodeMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let families = self.read_blocking();
        let mut own = families.iter().filter(|family| !family.name.starts_with("process_"));
        own.try_for_each(|family| encode_family(&mut encoder, family))
    }
}

fn encode_family(encoder: &mut DescriptorEncoder<'_>, family: &MetricFamily) -> fmt::Result {
    // The encoder appends `_total` itself.
    let name = family.name.strip_suffix("_total").unwrap_or(&family.name);
    let kind = match family.kind {
        MetricKind::Counter => MetricType::Counter,
        MetricKind::Gauge => MetricType::Gauge,
        MetricKind::Histogram => MetricType::Histogram,
    };
    let mut encoder = encoder.encode_descriptor(name, &family.help, None, kind)?;
    for series in &family.series {
        let labels = family.labels.iter().map(String::as_str).zip(series.labels.iter().map(String::as_str));
        let labels: Vec<(&str, &str)> = labels.filter(|(_, value)| !value.is_empty()).collect();
        if labels.is_empty() {
            encode_value(&mut encoder, family.kind, &series.value)?;
        } else {
            encode_value(&mut encoder.encode_family(&labels)?, family.kind, &series.value)?;
        }
    }
    Ok(())
}

fn encode_value(encoder: &mut MetricEncoder<'_>, kind: MetricKind, value: &MetricValue) -> fmt::Result {
    match value {
        MetricValue::Number(number) if kind == MetricKind::Counter => {
            encoder.encode_counter::<NoLabelSet, _, f64>(number, None)
        }
        MetricValue::Number(number) => encoder.encode_gauge(number),
        MetricValue::Steps { steps, count, sum } => {
            // The encoder expects a count per bucket, and makes the counts cumulative itself.
            let mut before = 0;
            let mut own =
                |(step, up_to): &(f64, u64)| (*step, up_to - std::mem::replace(&mut before, *up_to));
            let mut steps: Vec<(f64, u64)> = steps.iter().map(&mut own).collect();
            steps.push(own(&(f64::INFINITY, *count)));
            encoder.encode_histogram::<NoLabelSet>(*sum, *count, &steps, None)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prometheus_client::encoding::{prometheus_text, text};
    use prometheus_client::registry::Registry;

    use super::super::MetricsFormat;
    use super::*;
    use crate::testing::{control, secret, setup};

    /// A collector of fixed metrics.
    #[derive(Debug)]
    struct FixedMetrics(Vec<MetricFamily>);

    impl Collector for FixedMetrics {
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
            self.0.iter().try_for_each(|family| encode_family(&mut encoder, family))
        }
    }

    /// Parses a text exposition for comparison, ignoring the order of lines and labels.
    fn normalized(text: &str) -> BTreeSet<(&str, BTreeSet<&str>, Option<u64>)> {
        text.lines().map(parse_line).collect()
    }

    /// Returns the name, the labels and the bits of the value. Two libraries may print one value with different digits.
    fn parse_line(line: &str) -> (&str, BTreeSet<&str>, Option<u64>) {
        if line.starts_with('#') {
            return (line, BTreeSet::new(), None);
        }

        let (series, value) = line.rsplit_once(' ').unwrap();
        let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
        (name, labels.split(',').collect(), Some(value.parse::<f64>().unwrap().to_bits()))
    }

    /// A `prometheus-client` registry must produce the same metrics text as the node itself. This also
    /// validates this crate's text formats against that library.
    #[tokio::test]
    async fn registry_output_matches_the_nodes_own_output() {
        let control = control(setup(secret(), "c")).await;
        let families = control.metrics().read().await;
        let mut registry = Registry::default();
        registry.register_collector(Box::new(FixedMetrics(families.clone())));
        let (mut open, mut plain) = (String::new(), String::new());
        text::encode(&mut open, &registry).unwrap();
        prometheus_text::encode(&mut plain, &registry).unwrap();
        assert_eq!(normalized(&MetricsFormat::OpenMetrics.write(&families)), normalized(&open));
        // In the Prometheus format, `prometheus-client` writes integer bucket bounds without `.0`. This crate
        // writes `.0` in both formats, so that series continue if a scraper switches format.
        let ours = MetricsFormat::Prometheus.write(&families).replace(".0\"", "\"");
        assert_eq!(normalized(&ours), normalized(&plain.replace(".0\"", "\"")));

        let mut registry = Registry::default();
        registry.register_collector(Box::new(control.metrics()));
        let mut scraped = String::new();
        text::encode(&mut scraped, &registry).unwrap();
        assert!(scraped.contains("\nphalanx_majority 1") && !scraped.contains("\nprocess_"), "{scraped}");
    }
}
