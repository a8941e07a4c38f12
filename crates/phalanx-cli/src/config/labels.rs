//! Parses the `labels` setting of a node.

use std::str::FromStr;

use phalanx::Labels;
use phalanx_base::LabelsError;

/// The labels in a node's configuration. As in `phalanx node label`, `zone=a` is shorthand for a label that
/// is named `zone` and has one key, also named `zone`, with the value `a`.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeLabels(pub(super) Labels);

impl FromStr for NodeLabels {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = match text.parse() {
            Err(LabelsError::NameWithValue { .. }) => expand_shorthand(text)?.parse(),
            read => read,
        };
        read.map(Self).map_err(|error: LabelsError| match error {
            LabelsError::TooManyItems => {
                format!(
                    "too many labels: {}, but the limit is {}",
                    text.split(',').count(),
                    Labels::ITEMS_MAX
                )
            }
            error => error.to_string(),
        })
    }
}

/// Expands each `name=value` label to `name;name=value`.
fn expand_shorthand(text: &str) -> Result<String, String> {
    let items = text.split(',').map(|item| {
        let (label, keys) = item.split_once(';').unwrap_or((item, ""));
        let Some((name, _)) = label.split_once('=') else { return Ok(item.to_owned()) };
        if name.trim().contains(char::is_whitespace) {
            return Err("separate labels with commas, such as gpu,zone=a".to_owned());
        }
        let keys = if keys.is_empty() { String::new() } else { format!(";{keys}") };
        Ok(format!("{name};{label}{keys}"))
    });
    items.collect::<Result<Vec<_>, _>>().map(|items| items.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_value_shorthand_is_expanded() {
        for (text, expected) in [
            ("zone=a", "zone;zone=a"),
            ("gpu, zone=a ,core;group=b", "gpu,zone;zone=a,core;group=b"),
            ("zone=a;rack=7", "zone;zone=a;rack=7"),
            ("core;group=a", "core;group=a"),
            ("zone=", "zone;zone="),
        ] {
            assert_eq!(text.parse::<NodeLabels>().unwrap().0.to_string(), expected, "{text}");
        }
        assert!("gpu zone=a".parse::<NodeLabels>().unwrap_err().contains("with commas"));
        let many = vec!["a=1"; 100].join(",");
        assert!(
            many.parse::<NodeLabels>().unwrap_err().contains("item \"a\""),
            "a duplicate name is an error"
        );
        let many: Vec<String> = (0..100).map(|number| format!("l{number}=1")).collect();
        let refused = many.join(",").parse::<NodeLabels>().unwrap_err();
        assert_eq!(refused, "too many labels: 100, but the limit is 64");
        assert!("=a".parse::<NodeLabels>().is_err());
    }
}
