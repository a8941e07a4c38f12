//! Parses CSV and tab-separated files.
//!
//! Spreadsheets quote the fields of both formats, but most programs write tab-separated text without any quoting. So
//! a quote has a meaning only if it encloses a whole field. CSV libraries drop other quotes, and merge the rows
//! between them.

use std::collections::VecDeque;

use bytes::Bytes;
use phalanx_batch::internal::ITEM_BYTES_MAX;

use super::lines::Lines;
use super::records::{Records, Row, next_filled};
use super::warnings::WarningSink;
use crate::form::Delimiter;

struct Line {
    number: u64,
    /// The line ending that precedes the text.
    separator: &'static [u8],
    text: Vec<u8>,
}

/// A position in [`Table::pending`]: a line, and a byte in it.
type Position = (usize, usize);

struct Table {
    lines: Lines,
    /// The lines from the start of the current row on, as far as they were read.
    pending: VecDeque<Line>,
    delimiter: u8,
    /// Taken by the first warning.
    warnings: Option<WarningSink>,
}

/// Opens a table, whose first row names the columns if it `has_header`.
pub fn open(
    mut lines: Lines,
    has_header: bool,
    delimiter: Option<Delimiter>,
    warnings: &WarningSink,
) -> Result<Records, String> {
    let text = next_filled(&mut lines)?.unwrap_or_default();
    let (delimiter, pending) = match text[..] {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', declared] => {
            (delimiter.map_or(declared, |it| it.0), VecDeque::new())
        }
        _ => {
            let delimiter =
                delimiter.map_or_else(|| choose_delimiter(&text, has_header, warnings), |it| it.0);
            (delimiter, [Line { number: lines.number, separator: b"", text }].into())
        }
    };
    let mut table = Table { lines, pending, delimiter, warnings: Some(warnings.clone()) };
    let header = if has_header { table.row()?.unwrap_or_default().1 } else { Vec::new() };
    let text = |field: &Bytes| String::from_utf8_lossy(field).trim().to_owned();
    let columns: Vec<String> = header.iter().map(text).collect();
    let is_repeated = |(at, name): &(usize, &String)| !name.is_empty() && columns[..*at].contains(name);
    if let Some((_, name)) = columns.iter().enumerate().find(is_repeated) {
        return Err(format!(
            "the header names the column {name:?} twice; if the file has none, use --no-header"
        ));
    }
    let mut first = table.row()?;
    let values: Vec<String> = first.iter().flat_map(|row| &row.1).map(text).collect();
    let is_header_doubtful = columns.iter().zip(&values).any(|(name, value)| resembles_data(name, value))
        || are_plain_words(&columns, &values);
    let (width, model) = if has_header { (columns.len(), "header") } else { (values.len(), "first row") };
    let rows = move || match if first.is_some() { first.take() } else { table.row()? } {
        Some((line, values)) if values.len() != width => {
            Err(format!("line {line}: has {} fields, but the {model} has {width}", values.len()))
        }
        row => Ok(row),
    };
    Ok(Records { columns, width, is_header_doubtful, rows: Box::new(rows) })
}

/// Returns whether the name of a column is a number, a path or an address, or has the pattern of its first value.
fn resembles_data(name: &str, value: &str) -> bool {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let has_pattern = name.replace(is_digit, "") == value.replace(is_digit, "");
    let extensions = name.rsplit_once('.').zip(value.rsplit_once('.'));
    name.contains(is_digit) && (has_pattern || name.parse::<f64>().is_ok())
        || !name.is_empty() && name == value
        || extensions.is_some_and(|((_, one), (_, other))| !one.is_empty() && one == other)
        || ['/', '@'].iter().any(|mark| name.contains(*mark) && value.contains(*mark))
}

/// Returns whether the first two rows are only words, none of which marks the first one as a header.
fn are_plain_words(columns: &[String], values: &[String]) -> bool {
    const LABELS: [&str; 10] =
        ["name", "id", "key", "value", "sample", "file", "host", "model", "label", "type"];
    let is_word = |text: &String| text.len() > 1 && text.chars().all(|it| it.is_alphabetic() || it == ' ');
    !columns.is_empty()
        && columns.iter().chain(values).all(is_word)
        && !columns.iter().any(|name| LABELS.iter().any(|label| name.eq_ignore_ascii_case(label)))
}

/// Detects the delimiter from a table's first line. Says which one it is if a row of data could be split in another way.
fn choose_delimiter(line: &[u8], has_header: bool, warnings: &WarningSink) -> u8 {
    let parts = || line.split(|byte| *byte == b'"');
    // An odd number of quotes encloses nothing.
    let unquoted = parts().step_by(1 + parts().count() % 2).collect::<Vec<_>>().join(&b'"');
    let delimiter = detect_delimiter(&unquoted);

    if !has_header && let Some(other) = b",;".iter().find(|it| **it != delimiter && unquoted.contains(it)) {
        warnings.note(&format!(
            "the table's rows are split at {:?}, and not at {:?}: choose with --delimiter",
            char::from(delimiter),
            char::from(*other)
        ));
    }
    delimiter
}

/// Returns a tab if the text has one, and otherwise the more frequent of comma and semicolon.
fn detect_delimiter(text: &[u8]) -> u8 {
    let count = |candidate| text.iter().filter(|byte| **byte == candidate).count();
    let decimals = text.windows(3).filter(|it| matches!(it, [b'0'..=b'9', b',', b'0'..=b'9'])).count();
    match (count(b','), count(b';')) {
        (0, 0) if text.contains(&b'\t') => b'\t',
        _ if text.trim_ascii().contains(&b'\t') => b'\t',
        (commas, semicolons @ 1..) if semicolons >= commas || decimals == commas => b';',
        _ => b',',
    }
}

impl Table {
    /// Returns whether the pending line at `index` exists, and reads it if necessary.
    fn has_line(&mut self, index: usize) -> Result<bool, String> {
        if index == self.pending.len()
            && let Some(text) = self.lines.read()?
        {
            self.pending.push_back(Line { number: self.lines.number, separator: self.lines.separator, text });
        }
        Ok(index < self.pending.len())
    }

    /// Returns the next row that is not blank.
    fn row(&mut self) -> Result<Option<Row>, String> {
        while self.has_line(0)? {
            let (number, mut fields, (mut line, mut at)) = (self.pending[0].number, Vec::new(), (0, 0));
            while at <= self.pending[line].text.len() {
                let (field, end) = self.quoted((line, at))?.unwrap_or_else(|| self.plain((line, at)));
                fields.push(Bytes::from(field));
                (line, at) = (end.0, end.1 + 1);
            }
            // The commas of a text that has several lines are followed by spaces.
            let is_row = |line: Line| {
                let parts = || line.text.split(|byte| *byte == self.delimiter);
                parts().count() == fields.len()
                    && (self.delimiter == b'\t' || !parts().any(|it| it.starts_with(b" ")))
            };
            let may_be_rows = self.pending.drain(..=line).all(is_row) && line > 0 && fields.len() > 1;
            if let Some(warnings) = self.warnings.take_if(|_| may_be_rows) {
                let count = line + 1;
                warnings.input(&format!(
                    "quotes join {count} lines into one row, starting with line {number}: if they are separate rows, \
                     enclose those fields in quotes, and double the quotes inside"
                ))?;
            }
            if fields.iter().any(|field| !field.trim_ascii().is_empty()) {
                return Ok(Some((number, fields)));
            }
        }
        Ok(None)
    }

    /// Returns the text up to the next delimiter, and its end.
    fn plain(&self, (line, at): Position) -> (Vec<u8>, Position) {
        let field =
            self.pending[line].text[at..].split(|byte| *byte == self.delimiter).next().unwrap_or_default();
        (field.to_vec(), (line, at + field.len()))
    }

    /// Returns the content and the end of a field, if quotes enclose it.
    fn quoted(&mut self, start: Position) -> Result<Option<(Vec<u8>, Position)>, String> {
        // People type a space after a comma or a semicolon.
        let text = &self.pending[start.0].text[start.1..];
        let allows_spaces = start.1 > 0 && !self.delimiter.is_ascii_whitespace();
        let spaces = if allows_spaces { text.iter().take_while(|byte| **byte == b' ').count() } else { 0 };
        if text.get(spaces) != Some(&b'"') {
            return Ok(None);
        }
        let mut field = Vec::new();
        let mut line = start.0;
        let mut at = start.1 + spaces + 1;
        let mut bytes: usize = self.pending.range(..line).map(|line| line.text.len() + 1).sum();
        while bytes <= ITEM_BYTES_MAX {
            match self.pending[line].text[at..] {
                [b'"', b'"', ..] => {
                    field.push(b'"');
                    at += 2;
                }
                [b'"', ..] => match self.plain((line, at + 1)) {
                    (rest, end) if rest.trim_ascii().is_empty() => {
                        return Ok(Some(([field, rest].concat(), end)));
                    }
                    _ if line == start.0 => return Ok(None),
                    _ => break,
                },
                [byte, ..] => {
                    field.push(byte);
                    at += 1;
                }
                [] if spaces > 0 => return Ok(None),
                [] => {
                    (line, at, bytes) = (line + 1, 0, bytes + at + 1);
                    if !self.has_line(line)? {
                        break;
                    }
                    field.extend(self.pending[line].separator);
                }
            }
        }
        match self.delimiter {
            b'\t' => Ok(None),
            _ => Err(format!("line {}: a quote is not closed", self.pending[start.0].number)),
        }
    }
}
