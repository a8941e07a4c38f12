//! Selector parse errors, with their position and a suggested fix.

use phalanx_base::ItemError;

use super::Selector;

/// An error from parsing a [`Selector`].
///
/// Positions are byte offsets into the text, and always lie on a character boundary.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    /// The parser found an unexpected character, or the text ended early.
    #[error("expected {expected} at byte {at}, found {}", or_end(*.found))]
    Expected {
        /// The syntax that is valid at this position.
        expected: Expected,
        /// The character that was found; `None` at the end of the text.
        found: Option<char>,
        /// The byte offset of the error.
        at: usize,
    },
    /// The text uses an operator from another language, which is spelled differently in selectors.
    #[error("unknown operator {found:?} at byte {at}: use {instead:?}")]
    Instead {
        /// The operator that was found.
        found: &'static str,
        /// The operator to use instead.
        instead: &'static str,
        /// The byte offset of the operator.
        at: usize,
    },
    /// A name, key or value contains a character that must be escaped.
    #[error("{found:?} at byte {at} {}; to use it in a name, write {}", forbidden_reason(*.found), escaped(*.found))]
    Forbidden {
        /// The character that must be escaped.
        found: char,
        /// The byte offset of the character.
        at: usize,
    },
    /// A percent sign is not followed by two hexadecimal digits.
    #[error(
        "the percent sign at byte {at} needs two hexadecimal digits: write %25 for a literal percent sign"
    )]
    Escape {
        /// The byte offset of the percent sign.
        at: usize,
    },
    /// The percent-escapes in a name, key or value do not decode to UTF-8.
    #[error("the escapes in the name or value at byte {at} are not valid UTF-8")]
    NotUtf8 {
        /// The byte offset of the name, key or value.
        at: usize,
    },
    /// A name, key or value is not valid in a label, for example because it is too long.
    #[error("invalid label at byte {at}: {reason}")]
    Label {
        /// The byte offset of the name, key or value.
        at: usize,
        /// The label syntax rule that the name, key or value violates.
        reason: ItemError,
    },
    /// An opening parenthesis is never closed.
    #[error("the '(' at byte {at} is not closed: add a matching ')'")]
    Unclosed {
        /// The byte offset of the parenthesis.
        at: usize,
    },
    /// Parentheses are nested deeper than [`Selector::DEPTH_MAX`].
    #[error(
        "the '(' at byte {at} is nested deeper than {} levels: simplify the selector",
        Selector::DEPTH_MAX
    )]
    TooDeep {
        /// The byte offset of the first parenthesis beyond the limit.
        at: usize,
    },
    /// There are more terms than [`Selector::TERMS_MAX`].
    #[error(
        "the term at byte {at} exceeds the limit of {} terms: use `in` for many values",
        Selector::TERMS_MAX
    )]
    TooManyTerms {
        /// The byte offset of the first term beyond the limit.
        at: usize,
    },
    /// A list has more values than [`Selector::VALUES_MAX`].
    #[error("the value at byte {at} exceeds the limit of {} values per list", Selector::VALUES_MAX)]
    TooManyValues {
        /// The byte offset of the first value beyond the limit.
        at: usize,
    },
    /// The text, as given or as printed, is longer than [`Selector::LENGTH_MAX`].
    #[error("the selector is {length} bytes long, but the limit is {}", Selector::LENGTH_MAX)]
    TooLong {
        /// The length of the selector in bytes.
        length: usize,
    },
}

/// The syntax that the selector parser expected at some position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Expected {
    /// The start of a term.
    #[error("a label such as `gpu`, `!spot` or `zone=a`")]
    Term,
    /// A logical operator or the end of the text, after a term.
    #[error("`&&`, `||` or the end")]
    Connective,
    /// A comparison, a logical operator or the end of the text, after a label.
    #[error("`=`, `!=`, `in`, `not in`, `&&`, `||` or the end")]
    Operator,
    /// The keyword `in`, after a label and `not`.
    #[error("`in`, as in `zone not in (a, b)`")]
    In,
    /// The opening parenthesis of a list of values.
    #[error("a list of values such as `(a, b)`")]
    List,
    /// A value in a list.
    #[error("a value (to match the empty value, write `key=`)")]
    Value,
    /// A comma or a closing parenthesis, after a value in a list.
    #[error("`,` or `)`")]
    ListEnd,
    /// The end of the text, after a label path.
    #[error("the end of the label: write `key` or `item;key`")]
    PathEnd,
}

fn or_end(found: Option<char>) -> String {
    found.map_or_else(|| "the end".to_owned(), |found| format!("{found:?}"))
}

fn forbidden_reason(found: char) -> &'static str {
    if matches!(found, '"' | '\'') { "has no closing quote" } else { "is not an operator" }
}

fn escaped(found: char) -> String {
    let mut text = String::new();
    super::token::escape_into(found, &mut text);
    text
}
