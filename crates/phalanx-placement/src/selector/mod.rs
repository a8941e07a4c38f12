//! Label selectors, which restrict the workers that may be chosen:
//! `group=group1 && gpu && zone in (a, b) && !spot`.
//!
//! A selector is a parsed value, so that it can be validated on input, printed in explanations, and evaluated
//! for many workers without parsing it again.

mod auto_revert;
mod error;
mod expression;
mod health_checks;
mod locality;
mod needs;
mod parse;
mod path;
mod service;
#[cfg(test)]
mod tests;
mod token;

use std::fmt;
use std::str::FromStr;

use phalanx_base::Labels;
use serde::{Deserialize, Serialize};

pub use error::{Expected, SelectorError};
use expression::{Expression, join_into};
pub use path::LabelPath;

/// A condition on labels, such as `group=group1 && gpu && zone in (a, b) && !spot`.
///
/// | syntax | matches a worker if |
/// |---|---|
/// | `gpu`, `!gpu` | it has an item or a key with this name; it has neither |
/// | `core;gpu` | its item `core` has the key `gpu` (this prefix also works in the rows below) |
/// | `zone=a`, `zone != a` | one of its items has the key `zone` with this value; none has |
/// | `zone=` | the key has the empty value (which differs from having no value) |
/// | `zone in (a, b)`, `zone not in (a, b)` | the key has one of the values; it has none of them |
/// | `x && y`, `x \|\| y`, `!(x)` | both match; either matches; `x` does not (`&&` binds tighter than `\|\|`) |
/// | empty | always |
///
/// As in Kubernetes and Nomad, a negation also matches if the label is absent, and `,` (for `&&`), `==` and
/// `notin` are accepted. Names and values are those of [`Labels`], and are case-sensitive. If one contains
/// punctuation, white space or any of `< > " ' ~ * { } %`, quote it, as in `room="hall 2"`, or use
/// percent-escapes such as `%20`. A printed selector parses back to an equal one.
///
/// # Examples
///
/// ```
/// use phalanx_placement::Selector;
///
/// let selector: Selector = "gpu && zone in (a, b) && !spot".parse()?;
///
/// assert!(selector.matches(&"host;zone=a;gpu".parse()?));
/// assert!(!selector.matches(&"host;zone=c;gpu".parse()?));
/// assert!(!selector.matches(&"host;zone=a;gpu, spot".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Selector {
    clauses: Vec<Clause>,
}

/// One of the top-level operands of `&&` in a [`Selector`]. A worker must match every clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clause(Expression);

impl Selector {
    /// The maximum length of a selector in bytes, the same as for the text of labels.
    pub const LENGTH_MAX: usize = 4096;
    /// The maximum number of terms, which bounds the work for each of up to 100,000 workers.
    pub const TERMS_MAX: usize = 64;
    /// The maximum number of values in one list, which bounds the work per worker.
    pub const VALUES_MAX: usize = 64;
    /// The maximum nesting depth of parentheses. It keeps selectors readable and the parser's stack small.
    pub const DEPTH_MAX: usize = 8;

    /// Returns whether these labels match the selector.
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.clauses.iter().all(|clause| clause.matches(labels))
    }

    /// Returns the clauses, all of which a worker must match.
    #[must_use]
    pub fn clauses(&self) -> &[Clause] {
        &self.clauses
    }

    /// Returns whether the selector has no clauses, and so matches every worker.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.clauses.is_empty()
    }

    /// Escapes a label name, key or value, for building a selector from arbitrary strings.
    #[must_use]
    pub fn escape(token: &str) -> String {
        let mut text = String::new();
        token::print_into(token, &mut text);
        text
    }

    fn print(&self) -> String {
        let mut text = String::new();
        match self.clauses.as_slice() {
            [Clause(only)] => only.print_into(&mut text),
            clauses => join_into(clauses, " && ", &mut text, |Clause(expression), text| {
                expression.print_as_operand(text)
            }),
        }
        text
    }
}

impl Clause {
    /// Returns whether these labels match the clause.
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.matches(labels)
    }

    /// Describes a failure to match the clause, such as "lacks gpu". Uses a plural verb if `many` is set.
    pub(crate) fn failure(&self, many: bool) -> String {
        let [lacks, has, supports, does] =
            if many { ["lack", "have", "support", "do"] } else { ["lacks", "has", "supports", "does"] };

        if let Some(object) = self.object() {
            return format!("{lacks} the object {object}");
        }
        if let Some(need) = self.need() {
            return format!("{has} less than {need}");
        }
        if self.is_check() {
            return format!("{supports} no health checks (added in version 0.1.7)");
        }

        let is_existence = |term: &expression::Term| term.values.is_empty();
        match &self.0 {
            Expression::Term(term) if is_existence(term) && term.is_negated => format!("{has} {}", term.path),
            Expression::Term(term) if is_existence(term) => format!("{lacks} {}", term.path),
            other => format!("{does} not match {other}"),
        }
    }
}

impl FromStr for Selector {
    type Err = SelectorError;
    fn from_str(text: &str) -> Result<Self, SelectorError> {
        let clauses = match parse::Parser::new(text)?.parse_selector()? {
            None => Vec::new(),
            Some(Expression::All(operands)) => operands.into_iter().map(Clause).collect(),
            Some(other) => vec![Clause(other)],
        };
        let selector = Self { clauses };
        // Check the printed length too: the printer adds spaces, and its output must parse.
        let length = selector.print().len();
        if length > Self::LENGTH_MAX { Err(SelectorError::TooLong { length }) } else { Ok(selector) }
    }
}

impl TryFrom<String> for Selector {
    type Error = SelectorError;
    fn try_from(text: String) -> Result<Self, SelectorError> {
        text.parse()
    }
}

impl From<Selector> for String {
    fn from(selector: Selector) -> Self {
        selector.print()
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.print())
    }
}

impl fmt::Display for Clause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
