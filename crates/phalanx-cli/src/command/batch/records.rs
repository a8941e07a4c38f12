//! Parses the rows of CSV and JSON Lines files into the values of items.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};

use bytes::Bytes;
use csv::{ByteRecord, ReaderBuilder};
use phalanx_batch::internal::ITEM_BYTES_MAX;
use serde_json::value::RawValue;

use super::lines::Lines;

/// The values of one item, and the number of the line on which they start.
pub(super) type Row = (u64, Vec<Bytes>);

/// A function that returns the next row, or an error that names its line.
pub(super) type Rows = Box<dyn FnMut() -> Result<Option<Row>, String> + Send>;

fn next_filled(lines: &mut Lines) -> Result<Option<Vec<u8>>, String> {
    loop {
        match lines.read()? {
            Some(line) if lines.is_blank(&line) => {}
            line => return Ok(line),
        }
    }
}

/// Returns one row for each line that is not blank.
pub(super) fn plain(mut lines: Lines) -> Rows {
    Box::new(move || Ok(next_filled(&mut lines)?.map(|line| (lines.number, vec![line.into()]))))
}

/// Returns the keys of the first object, sorted by name, and the rows. If the first line is not an object,
/// each line is one value.
pub(super) fn json_lines(mut lines: Lines) -> Result<(Vec<String>, Rows), String> {
    let mut first = next_filled(&mut lines)?;
    let fields = |line: &[u8]| serde_json::from_slice::<BTreeMap<String, Box<RawValue>>>(line);
    let columns: Vec<String> =
        first.iter().flat_map(|line| fields(line)).flat_map(BTreeMap::into_keys).collect();
    let keys = columns.clone();
    let values = move |line: &[u8]| -> Result<Vec<Bytes>, String> {
        let invalid =
            |error: serde_json::Error| error.to_string().replace(" at line 1 column ", " at column ");
        if keys.is_empty() {
            return Ok(vec![text_of(serde_json::from_slice(line).map_err(invalid)?)?]);
        }
        let fields = fields(line).map_err(invalid)?;
        if let Some(key) = fields.keys().find(|key| !keys.contains(key)) {
            return Err(format!("has the key {key:?}, which the first line lacks"));
        }
        let missing = |key| format!("lacks the key {key:?}, which the first line has");
        keys.iter().map(|key| text_of(fields.get(key).ok_or_else(|| missing(key))?)).collect()
    };
    let mut is_lone_array = first.as_ref().is_some_and(|line| line.trim_ascii().starts_with(b"["));
    let rows = move || {
        let is_first = first.is_some();
        let line = if is_first { first.take() } else { next_filled(&mut lines)? };
        if is_lone_array && line.is_none() {
            return Err(
                "is one JSON array: put each element on a line with `jq -c '.[]'`, or use --lines to \
                        pass the array as one item"
                    .to_owned(),
            );
        }
        is_lone_array &= is_first;
        let number = lines.number;
        let row = line.map(|line| Ok((number, values(&line)?)));
        row.transpose().map_err(|error: String| format!("line {number}: {error}"))
    };
    Ok((columns, Box::new(rows)))
}

/// Returns the contents of a JSON string, and any other value as it is spelled in the file.
fn text_of(value: &RawValue) -> Result<Bytes, String> {
    let text = match value.get() {
        quoted if quoted.starts_with('"') => {
            serde_json::from_str(quoted).map_err(|error| error.to_string())?
        }
        other => other.to_owned(),
    };
    if text.contains('\0') {
        Err("contains \\u0000, which no argument can hold".into())
    } else {
        Ok(text.into())
    }
}

/// Returns the names in the header row, and the other rows.
pub(super) fn table(mut lines: Lines) -> Result<(Vec<String>, Rows), String> {
    let mut header = next_filled(&mut lines)?.unwrap_or_default();
    let mut delimiter = detect_delimiter(&header);
    if let [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', declared] = header[..] {
        (delimiter, header) = (declared, next_filled(&mut lines)?.unwrap_or_default());
    }
    header.extend((!header.is_empty()).then_some(b'\n'));
    let input = RecordInput { start: lines.number, lines, line: Cursor::new(header), bytes: 0 };
    let mut reader =
        ReaderBuilder::new().has_headers(false).flexible(true).delimiter(delimiter).from_reader(input);
    let mut record = ByteRecord::new();
    let mut next = move || -> Result<Option<Row>, String> {
        while reader.read_byte_record(&mut record).map_err(|error| error.to_string())? {
            let input = reader.get_mut();
            input.bytes = 0;
            if record.iter().any(|field| !field.trim_ascii().is_empty()) {
                return Ok(Some((input.start, record.iter().map(Bytes::copy_from_slice).collect())));
            }
        }
        Ok(None)
    };
    let names = next()?.unwrap_or_default().1;
    let columns: Vec<String> =
        names.iter().map(|name| String::from_utf8_lossy(name).trim().to_owned()).collect();
    let is_repeated = |(at, name): &(usize, &String)| !name.is_empty() && columns[..*at].contains(name);
    if let Some((_, name)) = columns.iter().enumerate().find(is_repeated) {
        return Err(format!(
            "the header names the column {name:?} twice; the first row must name the columns"
        ));
    }
    let count = columns.len();
    let rows = move || match next()? {
        Some((line, values)) if values.len() != count => {
            Err(format!("line {line}: has {} fields, but the header has {count}", values.len()))
        }
        row => Ok(row),
    };
    Ok((columns, Box::new(rows)))
}

/// Returns the candidate that is most frequent outside quotes. A tie goes to the one that is rarer in text.
fn detect_delimiter(header: &[u8]) -> u8 {
    let unquoted = || header.split(|byte| *byte == b'"').step_by(2).flatten();
    let counts = [b',', b';', b'\t']
        .map(|candidate| (unquoted().filter(|byte| **byte == candidate).count(), candidate));
    counts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .max_by_key(|(count, _)| *count)
        .map_or(b',', |(_, best)| best)
}

/// Feeds the CSV parser one line at a time. The parser would accept a quote that is never closed, and make
/// the rest of the file one field.
struct RecordInput {
    lines: Lines,
    line: Cursor<Vec<u8>>,
    /// The line on which the current record starts.
    start: u64,
    /// The size of the current record so far.
    bytes: usize,
}

impl Read for RecordInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.line.position() == self.line.get_ref().len() as u64 {
            let is_new = self.bytes == 0;
            let line = if is_new { next_filled(&mut self.lines) } else { self.lines.read() };
            self.start = if is_new { self.lines.number } else { self.start };
            match line.map_err(io::Error::other)? {
                None if is_new => return Ok(0),
                Some(mut line) if self.bytes <= ITEM_BYTES_MAX => {
                    line.push(b'\n');
                    self.line = Cursor::new(line);
                }
                _ => return Err(io::Error::other(format!("line {}: a quote is not closed", self.start))),
            }
        }
        let count = self.line.read(buffer)?;
        self.bytes += count;
        Ok(count)
    }
}
