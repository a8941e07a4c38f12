//! Hides a task's secrets in the excerpts of its output that are reported outside its log.

use std::collections::BTreeSet;
use std::fmt;

use phalanx_jobs::internal::SecretValues;
use serde::{Deserialize, Serialize};

use super::LAST_LINE_BYTES_MAX;

/// Shorter text is not masked, because it also occurs by chance.
const BYTES_MIN: usize = 4;

/// The lines of a task's secret values. `Debug` omits them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Mask(BTreeSet<String>);

impl fmt::Debug for Mask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mask").finish_non_exhaustive()
    }
}

impl Mask {
    pub(crate) fn new(secrets: &SecretValues) -> Self {
        let values: Vec<_> = secrets.0.iter().map(|(_, value)| String::from_utf8_lossy(value)).collect();
        let lines = values.iter().flat_map(|value| value.lines()).map(str::trim);
        Self(lines.filter(|line| line.len() >= BYTES_MIN).map(str::to_owned).collect())
    }

    /// Replaces each secret in `line` with `***`, including one that is cut off by the end of the line.
    pub(crate) fn apply(&self, line: &mut String) {
        if self.0.is_empty() {
            return;
        }
        line.truncate(line.floor_char_boundary(LAST_LINE_BYTES_MAX));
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
        let values = ["hunter2", "ter2-mörder", "{\r\n  first\r\n  second\r\n}"];
        let mask = Mask::new(&SecretValues(values.map(|it| ("A=a".parse().unwrap(), it.into())).into()));
        for (line, expected) in [
            ("ä hunter2, hunter2.", "ä ***, ***."),
            ("hunter2-mörder!", "***!"),
            ("{ first second }", "{ *** *** }"),
            ("cut ter2-m\u{fffd}", "cut ***"),
            ("hunt on", "hunt on"),
        ] {
            let mut line = line.to_owned();
            mask.apply(&mut line);
            assert_eq!(line, expected);
        }
    }
}
