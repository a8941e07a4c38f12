//! Interprets the `OTEL_…` environment variables. As the OpenTelemetry specification requires, an empty value
//! counts as unset, and an invalid one is logged and ignored.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::Sampler;

/// The default timeout of an export in milliseconds.
const TIMEOUT_MS: u32 = 10_000;

/// The environment variables of the process, or a substitute for them.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub(super) fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self(variables.into_iter().filter(|(_, value)| !value.trim().is_empty()).collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.trim())
    }

    pub(super) fn parse<T: FromStr>(&self, name: &str) -> Option<T> {
        let value = self.get(name)?;
        value.parse().inspect_err(|_| ignore(name, value, "it is not a valid number")).ok()
    }

    /// Returns the value of an exporter setting such as `HEADERS`.
    pub(super) fn exporter(&self, setting: &str) -> Option<&str> {
        exporter_names(setting).iter().find_map(|name| self.get(name))
    }

    /// Returns the collector's URL for traces, or `None` if none is configured or tracing is disabled.
    pub(super) fn endpoint(&self) -> Option<String> {
        let is = |name, value| self.get(name).is_some_and(|given| given.eq_ignore_ascii_case(value));
        if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
            return None;
        }
        let [full, base] = exporter_names("ENDPOINT").map(|name| self.get(&name));
        full.map(str::to_owned).or_else(|| Some(format!("{}/v1/traces", base?.trim_end_matches('/'))))
    }

    /// Returns the name and value of the environment variable that [`endpoint`](Self::endpoint) uses.
    pub(super) fn endpoint_variable(&self) -> (&'static str, &str) {
        let names = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
        names.into_iter().find_map(|name| Some((name, self.get(name)?))).unwrap_or_default()
    }

    /// Returns the timeout of an export, or `None` if it is unlimited.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let given = exporter_names("TIMEOUT").iter().find_map(|name| self.parse(name));
        Some(Duration::from_millis(given.unwrap_or(TIMEOUT_MS).into())).filter(|timeout| !timeout.is_zero())
    }

    /// Logs each setting that asks for something that the exporter cannot do.
    pub(super) fn warn_about_unsupported(&self) {
        let protocol = "spans are sent as http/protobuf, so use the collector's HTTP port, usually 4318";
        for (setting, supported, reason) in
            [("PROTOCOL", "http/protobuf", protocol), ("COMPRESSION", "none", "spans are sent uncompressed")]
        {
            let given = exporter_names(setting).into_iter().find_map(|name| Some((self.get(&name)?, name)));
            if let Some((value, name)) = given.filter(|(value, _)| !value.eq_ignore_ascii_case(supported)) {
                ignore(&name, value, reason);
            }
        }
        if self.get("TRACESTATE").is_some() {
            tracing::warn!("TRACESTATE is ignored: nodes propagate only the W3C traceparent");
        }
    }

    pub(super) fn sampler(&self) -> Sampler {
        const NAME: &str = "OTEL_TRACES_SAMPLER";
        const ARGUMENT: &str = "OTEL_TRACES_SAMPLER_ARG";
        let name = self.get(NAME).unwrap_or("parentbased_always_on").to_ascii_lowercase();
        let root = name.strip_prefix("parentbased_");
        let sampler = match root.unwrap_or(&name) {
            "always_on" => Sampler::AlwaysOn,
            "always_off" => Sampler::AlwaysOff,
            "traceidratio" => Sampler::TraceIdRatioBased(match self.parse(ARGUMENT).unwrap_or(1.0) {
                ratio @ 0.0..=1.0 => ratio,
                ratio => {
                    ignore(ARGUMENT, &ratio.to_string(), "it is not between 0 and 1");
                    1.0
                }
            }),
            _ => {
                ignore(
                    NAME,
                    &name,
                    "use always_on, always_off or traceidratio, optionally after parentbased_",
                );
                return Sampler::ParentBased(Box::new(Sampler::AlwaysOn));
            }
        };
        if root.is_some() { Sampler::ParentBased(Box::new(sampler)) } else { sampler }
    }

    /// Builds the resource that describes the spans' origin. `OTEL_SERVICE_NAME` overrides
    /// `OTEL_RESOURCE_ATTRIBUTES`, which overrides `attributes`.
    pub(super) fn resource(&self, attributes: impl IntoIterator<Item = (&'static str, String)>) -> Resource {
        const NAME: &str = "OTEL_RESOURCE_ATTRIBUTES";
        let text = self.get(NAME).unwrap_or_default();
        let given = pairs(text).map(|pair| {
            let (key, value) = pair?;
            Some(KeyValue::new(key.to_owned(), String::from_utf8(value).ok()?))
        });
        let given: Vec<KeyValue> = given.collect::<Option<_>>().unwrap_or_else(|| {
            ignore(NAME, text, "it is not a list of key=value pairs");
            Vec::new()
        });
        let service =
            self.get("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name.to_owned()));
        Resource::builder_empty()
            .with_detector(Box::new(TelemetryResourceDetector))
            .with_service_name("phalanx")
            .with_attributes(attributes.into_iter().map(|(key, value)| KeyValue::new(key, value)))
            .with_attributes(given)
            .with_attributes(service)
            .build()
    }
}

/// Returns the names of an exporter setting: the one for traces, which wins, and the one for all signals.
fn exporter_names(setting: &str) -> [String; 2] {
    ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{setting}"))
}

fn ignore(name: &str, value: &str, reason: &str) {
    tracing::warn!("{name}={value:?} is ignored: {reason}");
}

/// Splits a comma-separated list of `key=value` pairs, and decodes the values. Yields `None` for an invalid pair.
pub(super) fn pairs(text: &str) -> impl Iterator<Item = Option<(&str, Vec<u8>)>> {
    let entries = text.split(',').filter(|entry| !entry.trim().is_empty());
    entries.map(|entry| entry.split_once('=').map(|(key, value)| (key.trim(), percent_decode(value.trim()))))
}

/// Decodes percent-escapes such as `%20`.
fn percent_decode(text: &str) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let Some((first, others)) = rest.split_first() {
        let digits = others.first_chunk::<2>().filter(|_| *first == b'%');
        let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        rest = if byte.is_some() { &others[2..] } else { others };
        bytes.push(byte.unwrap_or(*first));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use opentelemetry::Key;

    use super::*;

    fn variables(given: &[(&str, &str)]) -> Variables {
        Variables::new(given.iter().map(|(name, value)| (format!("OTEL_{name}"), (*value).to_owned())))
    }

    #[test]
    fn endpoint_follows_the_environment_variables() {
        let at = |more| variables(&[("EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318/"), more]).endpoint();
        assert_eq!(variables(&[("SERVICE_NAME", "shop")]).endpoint(), None);
        assert_eq!(at(("EXPORTER_OTLP_TRACES_ENDPOINT", "")).unwrap(), "http://127.0.0.1:4318/v1/traces");
        assert_eq!(at(("EXPORTER_OTLP_TRACES_ENDPOINT", "http://[::1]/a")).unwrap(), "http://[::1]/a");
        assert_eq!(at(("SDK_DISABLED", "TRUE")), None);
        assert_eq!(at(("TRACES_EXPORTER", "none")), None);
    }

    #[test]
    fn invalid_timeout_is_ignored_and_zero_is_unlimited() {
        let timeout = |value| variables(&[("EXPORTER_OTLP_TIMEOUT", value)]).timeout().map(|t| t.as_millis());
        assert_eq!(["0", "7", "-1", "5s"].map(timeout), [None, Some(7), Some(10_000), Some(10_000)]);
    }

    #[test]
    fn service_name_overrides_the_attributes_which_override_the_node() {
        let values = |given: &[(&str, &str)]| {
            let resource = variables(given).resource([("service.instance.id", "c1".to_owned())]);
            let value = |key| resource.get(&Key::from_static_str(key)).unwrap().to_string();
            ["service.name", "service.instance.id"].map(value)
        };
        let attributes = ("RESOURCE_ATTRIBUTES", "service.name=a%2Cb, service.instance.id = other");
        assert_eq!(values(&[]), ["phalanx", "c1"]);
        assert_eq!(values(&[attributes]), ["a,b", "other"]);
        assert_eq!(values(&[attributes, ("SERVICE_NAME", "shop")]), ["shop", "other"]);
        assert_eq!(values(&[("RESOURCE_ATTRIBUTES", "service.name=a,broken")]), ["phalanx", "c1"]);
    }

    #[test]
    fn sampler_follows_the_environment_variables() {
        for (name, argument, expected) in [
            ("", "", "ParentBased(AlwaysOn)"),
            ("xray", "", "ParentBased(AlwaysOn)"),
            ("ALWAYS_OFF", "", "AlwaysOff"),
            ("parentbased_traceidratio", "0.25", "ParentBased(TraceIdRatioBased(0.25))"),
            ("traceidratio", "25", "TraceIdRatioBased(1.0)"),
        ] {
            let sampler = variables(&[("TRACES_SAMPLER", name), ("TRACES_SAMPLER_ARG", argument)]).sampler();
            assert_eq!(format!("{sampler:?}"), expected);
        }
    }
}
