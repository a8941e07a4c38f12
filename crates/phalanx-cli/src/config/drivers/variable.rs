//! The `environment-allowed` setting, which lets callers set environment variables that can make programs
//! load other code.

use std::str::FromStr;

use super::super::key::{distance, nearest};

/// The name of an environment variable in `drivers.process.environment-allowed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Variable(pub(crate) String);

/// The environment variables that the process driver rejects unless the configuration allows them.
#[cfg(feature = "process")]
const REFUSED: &[&str] = phalanx_drivers::process::CODE_VARIABLES;
#[cfg(not(feature = "process"))]
const REFUSED: &[&str] = &[];

impl Variable {
    /// Returns whether listing this environment variable is unnecessary, because callers may set it anyway.
    /// An operator who lists such a variable may wrongly believe that the list blocks all other variables.
    pub(super) fn is_redundant(&self) -> bool {
        let is_refused = |known: &&str| match known.strip_suffix('*') {
            Some(prefix) => self.0.starts_with(prefix),
            None => self.0 == *known,
        };
        !REFUSED.iter().any(is_refused)
    }
}

impl FromStr for Variable {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_invalid = |character: char| character.is_whitespace() || "=,;:$\"'".contains(character);
        if text.is_empty() || text.contains(is_invalid) {
            return Err(
                "invalid environment variable name: list only names, such as [\"LD_PRELOAD\", \"LD_AUDIT\"]"
                    .to_owned(),
            );
        }
        let (variable, upper) = (Self(text.to_owned()), text.to_ascii_uppercase());
        match nearest(&upper, REFUSED.iter().copied()) {
            // Treat it as a typo if at most a quarter of the characters differ.
            Some(meant) if variable.is_redundant() && 4 * distance(&upper, meant) <= meant.len() => {
                Err(format!("did you mean {:?}?", meant.trim_end_matches('*')))
            }
            _ => Ok(variable),
        }
    }
}

#[cfg(all(test, feature = "process"))]
mod tests {
    use super::*;

    #[test]
    fn names_are_validated_and_typos_get_a_suggestion() {
        for (text, expected) in
            [("LD_PRELOAD", false), ("BASH_FUNC_ls%%", false), ("HOME", true), ("PS1", true)]
        {
            assert_eq!(text.parse::<Variable>().map(|name| name.is_redundant()), Ok(expected), "{text}");
        }
        for (text, hint) in [
            ("ld_preload", "\"LD_PRELOAD\""),
            ("LD_PRELOD", "\"LD_PRELOAD\""),
            ("LD_PRELOAD,LD_AUDIT", "list only names"),
            ("LD_PRELOAD=/lib/a.so", "list only names"),
            ("", "list only names"),
        ] {
            let refused = text.parse::<Variable>().unwrap_err();
            assert!(refused.contains(hint), "{text}: {refused}");
        }
    }
}
