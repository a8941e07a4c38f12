//! Formats metrics in the Prometheus and OpenMetrics text formats.

use std::fmt::{self, Write};

use super::families::{MetricFamily, MetricKind, MetricSeries, MetricValue};

/// A text exposition format for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricsFormat {
    /// The Prometheus text format, version 0.0.4.
    Prometheus,
    /// The OpenMetrics text format, version 1.0.0.
    OpenMetrics,
}

/// The media type with which a scraper requests OpenMetrics.
const OPEN_METRICS: &str = "application/openmetrics-text";
const PLAIN: &str = "text/plain";

impl MetricsFormat {
    /// Returns the format that a scraper prefers, given the `Accept` header of its request.
    #[must_use]
    pub fn accepted(accept: &str) -> Self {
        let weight = |wanted: &str| {
            let of_type = accept.split(',').filter_map(|item| {
                let mut params = item.split(';').map(str::trim);
                let is_match = params.next()?.eq_ignore_ascii_case(wanted);
                let weight =
                    params.find_map(|param| param.strip_prefix("q=")).map_or(Some(1.0), |q| q.parse().ok());
                weight.filter(|_| is_match)
            });
            of_type.fold(0.0_f64, f64::max)
        };
        let (open, plain) = (weight(OPEN_METRICS), weight(PLAIN));
        if open > 0.0 && open >= plain { Self::OpenMetrics } else { Self::Prometheus }
    }

    /// Returns the value of the `Content-Type` header for a response in this format.
    #[must_use]
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Renders `families` in this format.
    #[must_use]
    pub fn write(self, families: &[MetricFamily]) -> String {
        let mut text = String::new();
        for family in families {
            // Writing to a string does not fail.
            let _ = self.write_family(&mut text, family);
        }
        if self == Self::OpenMetrics {
            text.push_str("# EOF\n");
        }
        text
    }

    fn write_family(self, text: &mut String, family: &MetricFamily) -> fmt::Result {
        let MetricFamily { name, kind, help, .. } = family;
        // In OpenMetrics, a counter family's name omits the `_total` suffix of its series.
        let family_name = match self {
            Self::OpenMetrics => name.strip_suffix("_total").unwrap_or(name),
            Self::Prometheus => name,
        };
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        writeln!(text, "# HELP {family_name} {}", Escaped(help))?;
        writeln!(text, "# TYPE {family_name} {kind}")?;
        family.series.iter().try_for_each(|series| write_series(text, family, series))
    }
}

fn write_series(text: &mut String, family: &MetricFamily, series: &MetricSeries) -> fmt::Result {
    let mut line = |end: &str, step: Option<f64>, value: &dyn fmt::Display| {
        write!(text, "{}{end}", family.name)?;
        let labels = family.labels.iter().zip(&series.labels).filter(|(_, value)| !value.is_empty());
        let mut before = '{';
        for (name, value) in labels {
            write!(text, "{before}{name}=\"{}\"", Escaped(value))?;
            before = ',';
        }
        match step {
            Some(step) if step.is_finite() => write!(text, "{before}le=\"{step:?}\"}}")?,
            Some(_) => write!(text, "{before}le=\"+Inf\"}}")?,
            None if before == ',' => text.push('}'),
            None => {}
        }
        writeln!(text, " {value}")
    };
    match &series.value {
        MetricValue::Number(value) => line("", None, value),
        MetricValue::Steps { steps, count, sum } => {
            for (step, count) in steps {
                line("_bucket", Some(*step), count)?;
            }
            line("_bucket", Some(f64::INFINITY), count)?;
            line("_sum", None, sum)?;
            line("_count", None, count)
        }
    }
}

/// Displays a string with the escapes that help texts and label values need.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '\\' => f.write_str("\\\\"),
            '"' => f.write_str("\\\""),
            '\n' => f.write_str("\\n"),
            c => f.write_char(c),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn families() -> Vec<MetricFamily> {
        let family = |name: &str, kind, labels: &[&str], series: &[(&[&str], MetricValue)]| {
            let mut family = MetricFamily::new(name, kind, "Says it.", labels);
            series.iter().for_each(|(labels, value)| family.add(labels, value.clone()));
            family
        };
        let steps = MetricValue::Steps { steps: vec![(0.0001, 1), (1.0, 2)], count: 3, sum: 40.5 };
        let number = MetricValue::Number;
        vec![
            family("a_total", MetricKind::Counter, &["x", "y"], &[(&["1", ""], number(7.0))]),
            family("b", MetricKind::Gauge, &["x"], &[(&["a \"\\\n"], number(0.25))]),
            family("c", MetricKind::Histogram, &[], &[(&[], steps)]),
            family("d", MetricKind::Gauge, &[], &[]),
        ]
    }

    #[test]
    fn both_formats_render_the_same_series() {
        let plain = MetricsFormat::Prometheus.write(&families());
        let expected = r#"# HELP a_total Says it.
# TYPE a_total counter
a_total{x="1"} 7
# HELP b Says it.
# TYPE b gauge
b{x="a \"\\\n"} 0.25
# HELP c Says it.
# TYPE c histogram
c_bucket{le="0.0001"} 1
c_bucket{le="1.0"} 2
c_bucket{le="+Inf"} 3
c_sum 40.5
c_count 3
# HELP d Says it.
# TYPE d gauge
"#;
        assert_eq!(plain, expected);
        let open = MetricsFormat::OpenMetrics.write(&families());
        assert_eq!(
            open,
            expected.replace("HELP a_total", "HELP a").replace("TYPE a_total", "TYPE a") + "# EOF\n"
        );
    }

    #[test]
    fn accept_header_selects_the_format() {
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.6,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, format) in [
            ("", MetricsFormat::Prometheus),
            ("*/*", MetricsFormat::Prometheus),
            ("text/plain", MetricsFormat::Prometheus),
            (prometheus, MetricsFormat::OpenMetrics),
            ("application/openmetrics-text; q=0.1, text/plain", MetricsFormat::Prometheus),
            ("application/openmetrics-text;q=0", MetricsFormat::Prometheus),
        ] {
            assert_eq!(MetricsFormat::accepted(accept), format, "{accept}");
        }
    }
}
