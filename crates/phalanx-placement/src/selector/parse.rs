//! A recursive-descent parser for selectors. The nesting depth is limited, so no input can overflow the
//! stack.
//!
//! ```text
//! any   = all { "||" all }
//! all   = unary { ( "&&" | "," ) unary }
//! unary = { "!" } ( "(" any ")" | term )
//! term  = path [ ( "=" | "==" | "!=" ) [ token ] | ( "in" | "not" "in" | "notin" ) "(" token { "," token } ")" ]
//! path  = token [ ";" token ]
//! ```
//!
//! A token is a label name, key or value, either with percent-escapes or in quotes.
//!
//! `,`, `==` and `notin` are the Kubernetes spellings. `in` and `not` are keywords only directly after a
//! path.

use phalanx_base::{ItemError, ItemPart};

use super::error::Expected;
use super::expression::{Expression, Term};
use super::{LabelPath, Selector, SelectorError, token};

/// Operators that users may know from other query languages, each paired with the equivalent in selector
/// syntax.
const FOREIGN_OPERATORS: &[(&str, &str)] =
    &[("and", "&&"), ("AND", "&&"), ("or", "||"), ("OR", "||"), ("is", "="), ("IN", "in"), ("NOT", "not in")];

pub(super) struct Parser<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    terms: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str) -> Result<Self, SelectorError> {
        if text.len() > Selector::LENGTH_MAX {
            return Err(SelectorError::TooLong { length: text.len() });
        }
        let mut parser = Self { text, at: 0, depth: 0, terms: 0 };
        parser.skip_space();
        Ok(parser)
    }

    /// Parses the entire text as a selector. Returns `None` if it is only white space.
    pub(super) fn parse_selector(mut self) -> Result<Option<Expression>, SelectorError> {
        if self.rest().is_empty() {
            return Ok(None);
        }
        let expression = self.any()?;
        if self.rest().is_empty() { Ok(Some(expression)) } else { Err(self.expected(Expected::Connective)) }
    }

    /// Parses the entire text as a label path.
    pub(super) fn parse_path(mut self) -> Result<LabelPath, SelectorError> {
        let path = self.path()?;
        if self.rest().is_empty() { Ok(path) } else { Err(self.expected(Expected::PathEnd)) }
    }

    fn any(&mut self) -> Result<Expression, SelectorError> {
        let mut operands = vec![self.all()?];
        while self.take("||") {
            operands.push(self.all()?);
        }
        Ok(Expression::any(operands))
    }

    fn all(&mut self) -> Result<Expression, SelectorError> {
        let mut operands = vec![self.unary()?];
        while self.take("&&") || self.take(",") {
            operands.push(self.unary()?);
        }
        self.refuse_other_connectives()?;
        Ok(Expression::all(operands))
    }

    /// Rejects `&`, `|` and `;` after a term, and suggests the correct operator.
    fn refuse_other_connectives(&self) -> Result<(), SelectorError> {
        let at = self.at;
        match self.peek() {
            Some('&') => Err(SelectorError::Instead { found: "&", instead: "&&", at }),
            Some('|') if !self.rest().starts_with("||") => {
                Err(SelectorError::Instead { found: "|", instead: "||", at })
            }
            Some(';') => Err(SelectorError::Instead { found: ";", instead: "&& item;key", at }),
            _ => Ok(()),
        }
    }

    fn unary(&mut self) -> Result<Expression, SelectorError> {
        let mut is_negated = false;
        while self.take("!") {
            is_negated = !is_negated;
        }
        let opened = self.at;
        let expression = if self.take("(") { self.group(opened)? } else { self.term()? };
        Ok(if is_negated { expression.negated() } else { expression })
    }

    /// Parses a parenthesized expression, starting after the opening parenthesis at `opened`.
    fn group(&mut self, opened: usize) -> Result<Expression, SelectorError> {
        if self.depth == Selector::DEPTH_MAX {
            return Err(SelectorError::TooDeep { at: opened });
        }
        self.depth += 1;
        let inside = self.any()?;
        self.depth -= 1;
        if self.take(")") {
            Ok(inside)
        } else if self.rest().is_empty() {
            Err(SelectorError::Unclosed { at: opened })
        } else {
            Err(self.expected(Expected::Connective))
        }
    }

    fn term(&mut self) -> Result<Expression, SelectorError> {
        let start = self.at;
        let path = self.path()?;
        if self.terms == Selector::TERMS_MAX {
            return Err(SelectorError::TooManyTerms { at: start });
        }
        self.terms += 1;
        let (values, is_negated) = self.comparison(start)?;
        Ok(Expression::Term(Term { path, values, is_negated }))
    }

    /// Parses the comparison after the path of the term at `start`. Returns the values, and whether the test
    /// is negated.
    fn comparison(&mut self, start: usize) -> Result<(Vec<String>, bool), SelectorError> {
        if self.take("!=") {
            return Ok((vec![self.value()?], true));
        }
        if self.take("==") || self.take("=") {
            return Ok((vec![self.value()?], false));
        }

        let is_negated = match self.peek_token() {
            "in" => {
                self.at += "in".len();
                false
            }
            "notin" => {
                self.at += "notin".len();
                true
            }
            "not" => {
                self.at += "not".len();
                self.skip_space();
                if self.peek_token() != "in" {
                    return Err(self.expected(Expected::In));
                }
                self.at += "in".len();
                true
            }
            "" if self.peek() != Some('(') && self.peek() != Some(';') => return Ok((Vec::new(), false)),
            other => return Err(self.no_operator(start, other)),
        };
        Ok((self.list()?, is_negated))
    }

    /// Builds the error for a token or parenthesis that follows the path at `start` but is not an operator.
    fn no_operator(&self, start: usize, token: &str) -> SelectorError {
        let before = self.text[start..self.at].trim_end();
        if matches!(before, "not" | "NOT") {
            return SelectorError::Instead { found: "not", instead: "!", at: start };
        }
        match FOREIGN_OPERATORS.iter().find(|(found, _)| *found == token) {
            Some((found, instead)) => SelectorError::Instead { found, instead, at: self.at },
            None => self.expected(Expected::Operator),
        }
    }

    fn value(&mut self) -> Result<String, SelectorError> {
        let value = self.token(ItemPart::Value)?;
        let token = self.peek_token();
        if let Some((found, instead)) = FOREIGN_OPERATORS.iter().find(|(found, _)| *found == token) {
            return Err(SelectorError::Instead { found, instead, at: self.at });
        }
        Ok(value)
    }

    fn list(&mut self) -> Result<Vec<String>, SelectorError> {
        self.skip_space();
        let opened = self.at;
        if !self.take("(") {
            return Err(self.expected(Expected::List));
        }

        let mut values: Vec<String> = Vec::new();
        loop {
            let at = self.at;
            let value = self.token(ItemPart::Value)?;
            if value.is_empty() {
                return Err(self.list_error(opened, Expected::Value));
            }

            if !values.contains(&value) {
                if values.len() == Selector::VALUES_MAX {
                    return Err(SelectorError::TooManyValues { at });
                }
                values.push(value);
            }

            if self.take(")") {
                return Ok(values);
            }
            if !self.take(",") {
                return Err(self.list_error(opened, Expected::ListEnd));
            }
        }
    }

    /// Returns the error for a list that starts at `opened`, and does not continue as expected.
    fn list_error(&self, opened: usize, expected: Expected) -> SelectorError {
        if self.rest().is_empty() {
            return SelectorError::Unclosed { at: opened };
        }
        self.expected(expected)
    }

    fn path(&mut self) -> Result<LabelPath, SelectorError> {
        if self.peek_token().is_empty() && token::quoted(self.rest()).is_none() {
            return Err(self.expected(Expected::Term));
        }
        let first = self.token(ItemPart::Key)?;
        if !self.take(";") {
            return Ok(LabelPath { item: None, key: first });
        }
        let key = self.token(ItemPart::Key)?;
        Ok(LabelPath { item: Some(first), key })
    }

    /// Parses the next token and the white space after it, and validates the token as this part of a label.
    fn token(&mut self, part: ItemPart) -> Result<String, SelectorError> {
        let at = self.at;
        let (raw, token) = match token::quoted(self.rest()) {
            Some((raw, token)) => (raw, token.to_owned()),
            None => (self.peek_token(), token::decode(self.peek_token(), at)?),
        };
        let reason = if token.is_empty() && part != ItemPart::Value {
            Some(ItemError::Empty { part })
        } else if token.len() > part.length_max() {
            Some(ItemError::TooLong { part, length: token.len() })
        } else {
            None
        };
        if let Some(reason) = reason {
            return Err(SelectorError::Label { at, reason });
        }
        self.at += raw.len();
        self.skip_space();
        Ok(token)
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn peek_token(&self) -> &'a str {
        let rest = self.rest();
        &rest[..rest.find(token::is_end).unwrap_or(rest.len())]
    }

    fn take(&mut self, symbol: &str) -> bool {
        let is_match = self.rest().starts_with(symbol);
        if is_match {
            self.at += symbol.len();
            self.skip_space();
        }
        is_match
    }

    fn skip_space(&mut self) {
        self.at = self.text.len() - self.rest().trim_start().len();
    }

    fn expected(&self, expected: Expected) -> SelectorError {
        SelectorError::Expected { expected, found: self.peek(), at: self.at }
    }
}
