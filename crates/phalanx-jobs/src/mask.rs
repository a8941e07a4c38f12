//! Hides a task's secrets in the excerpts of its output that are reported outside its log.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::items::ItemEnd;
use crate::secrets::SecretValues;

/// The length at which a line is cut, if there are secrets to look for.
const LINE_BYTES_MAX: usize = 1 << 10;

/// Shorter text is not masked, because it also occurs by chance.
const BYTES_MIN: usize = 4;

/// The lines of a task's secret values. `Debug` omits them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Mask(BTreeSet<String>);

impl fmt::Debug for Mask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mask").finish_non_exhaustive()
    }
}

impl Mask {
    /// Creates the mask for these values.
    #[must_use]
    pub fn new(secrets: &SecretValues) -> Self {
        let values: Vec<_> = secrets.0.iter().map(|(_, value)| String::from_utf8_lossy(value)).collect();
        let lines = values.iter().flat_map(|value| value.lines()).map(str::trim);

        // A message that was folded into one line has single spaces.
        let spellings =
            lines.flat_map(|line| [line.to_owned(), Vec::from_iter(line.split_whitespace()).join(" ")]);
        Self(spellings.filter(|line| line.len() >= BYTES_MIN).collect())
    }

    /// Masks the failure and the warning of an item.
    pub fn apply_to_end(&self, end: &mut ItemEnd) {
        if let Some(failure) = &mut end.failure {
            self.apply(&mut failure.message);
        }
        if let Some(mut warning) = end.warning() {
            self.apply(&mut warning.detail);
            end.set_warning(&warning);
        }
    }

    /// Replaces each secret in `line` with `***`, including one that is cut off by the end of the line.
    pub fn apply(&self, line: &mut String) {
        if self.0.is_empty() {
            return;
        }
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        let (mut masked, mut hidden_until) = (String::new(), 0);
        // A cut inside a character leaves a replacement character.
        let end = line.trim_end_matches(char::REPLACEMENT_CHARACTER).len();
        for (at, letter) in line.char_indices() {
            let length = |secret: &String| {
                let is_cut = at + BYTES_MIN <= end && secret.starts_with(&line[at..end]);
                (is_cut || line[at..].starts_with(secret.as_str())).then_some(secret.len())
            };
            match self.0.iter().filter_map(length).max() {
                Some(length) if at < hidden_until => hidden_until = hidden_until.max(at + length),
                Some(length) => {
                    masked.push_str("***");
                    hidden_until = at + length;
                }
                None if at < hidden_until => {}
                None => masked.push(letter),
            }
        }
        *line = masked;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_overlapping_multiline_and_cut_secrets_are_masked() {
        let values = ["hunter2", "two \t words", "ter2-mörder", "{\r\n  first\r\n  second\r\n}"];
        let mask = Mask::new(&SecretValues(values.map(|it| ("A=a".parse().unwrap(), it.into())).into()));
        for (line, expected) in [
            ("ä hunter2, hunter2.", "ä ***, ***."),
            ("hunter2-mörder!", "***!"),
            ("{ first second }", "{ *** *** }"),
            ("cut ter2-m\u{fffd}", "cut ***"),
            ("two words!", "***!"),
            ("hunt on", "hunt on"),
        ] {
            let mut line = line.to_owned();
            mask.apply(&mut line);
            assert_eq!(line, expected);
        }
    }
}
