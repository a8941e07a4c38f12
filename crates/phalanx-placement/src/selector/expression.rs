//! The syntax tree of a selector: terms combined with and, or and not.
//!
//! The tree is normalized: nested lists of the same operator are flattened, and double negations are removed.
//! A printed expression therefore parses back to the same tree.

use std::fmt::{self, Write as _};

use phalanx_base::Labels;

use super::LabelPath;
use super::token::print_into;

/// A test of one label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Term {
    pub(super) path: LabelPath,
    /// The accepted values. If empty, the label only has to exist.
    pub(super) values: Vec<String>,
    pub(super) is_negated: bool,
}

impl Term {
    fn matches(&self, labels: &Labels) -> bool {
        let holds = if self.values.is_empty() {
            self.path.is_in(labels)
        } else {
            self.path.values(labels).any(|value| self.values.iter().any(|own| own == value))
        };
        holds != self.is_negated
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Expression {
    Term(Term),
    /// A conjunction of two or more operands, none of which is `All`.
    All(Vec<Expression>),
    /// A disjunction of two or more operands, none of which is `Any`.
    Any(Vec<Expression>),
    /// The negation of an `All` or an `Any`.
    Not(Box<Expression>),
}

impl Expression {
    pub(super) fn matches(&self, labels: &Labels) -> bool {
        match self {
            Self::Term(term) => term.matches(labels),
            Self::All(operands) => operands.iter().all(|operand| operand.matches(labels)),
            Self::Any(operands) => operands.iter().any(|operand| operand.matches(labels)),
            Self::Not(operand) => !operand.matches(labels),
        }
    }

    pub(super) fn all(operands: Vec<Self>) -> Self {
        let flat = operands.into_iter().flat_map(|operand| match operand {
            Self::All(inner) => inner,
            other => vec![other],
        });
        Self::one_or(flat.collect(), Self::All)
    }

    pub(super) fn any(operands: Vec<Self>) -> Self {
        let flat = operands.into_iter().flat_map(|operand| match operand {
            Self::Any(inner) => inner,
            other => vec![other],
        });
        Self::one_or(flat.collect(), Self::Any)
    }

    fn one_or(mut operands: Vec<Self>, join: impl Fn(Vec<Self>) -> Self) -> Self {
        match operands.pop() {
            Some(only) if operands.is_empty() => only,
            last => {
                operands.extend(last);
                join(operands)
            }
        }
    }

    pub(super) fn negated(self) -> Self {
        match self {
            Self::Term(term) => Self::Term(Term { is_negated: !term.is_negated, ..term }),
            Self::Not(operand) => *operand,
            list => Self::Not(Box::new(list)),
        }
    }

    /// Prints the expression as an operand of `&&`, in parentheses if necessary.
    pub(super) fn print_as_operand(&self, text: &mut String) {
        if matches!(self, Self::Any(_)) {
            text.push('(');
            self.print_into(text);
            text.push(')');
        } else {
            self.print_into(text);
        }
    }

    pub(super) fn print_into(&self, text: &mut String) {
        match self {
            Self::Term(term) => term.print_into(text),
            Self::All(operands) => join_into(operands, " && ", text, Self::print_as_operand),
            Self::Any(operands) => join_into(operands, " || ", text, Self::print_into),
            Self::Not(operand) => {
                text.push_str("!(");
                operand.print_into(text);
                text.push(')');
            }
        }
    }
}

/// Prints each operand, with a separator between them.
pub(super) fn join_into<T>(
    operands: &[T],
    separator: &str,
    text: &mut String,
    print: impl Fn(&T, &mut String),
) {
    for (index, operand) in operands.iter().enumerate() {
        if index > 0 {
            text.push_str(separator);
        }
        print(operand, text);
    }
}

impl Term {
    fn print_into(&self, text: &mut String) {
        let operator = match (self.values.as_slice(), self.is_negated) {
            ([], true) => {
                text.push('!');
                ""
            }
            ([], false) => "",
            ([_], false) => "=",
            ([_], true) => " != ",
            (_, false) => " in (",
            (_, true) => " not in (",
        };
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{}{operator}", self.path);
        join_into(&self.values, ", ", text, |value, text| print_into(value, text));
        if self.values.len() > 1 {
            text.push(')');
        }
    }
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        self.print_into(&mut text);
        f.pad(&text)
    }
}
