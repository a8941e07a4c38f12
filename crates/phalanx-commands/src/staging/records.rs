//! Parses the lines of text and JSON Lines files into the values of items.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::lines::Lines;

/// The values of one item, and the number of the line on which they start.
pub(super) type Row = (u64, Vec<Bytes>);

/// A function that returns the next row, or an error that names its line.
pub(super) type Rows = Box<dyn FnMut() -> Result<Option<Row>, String> + Send>;

/// An open file of items.
pub struct Records {
    /// The names of the values, if they have any.
    pub(super) columns: Vec<String>,
    /// The number of values in each row.
    pub width: usize,
    /// Whether the row that names the columns looks like data.
    pub(super) is_header_doubtful: bool,
    pub rows: Rows,
}

impl Records {
    fn new(columns: Vec<String>, rows: Rows) -> Self {
        Self { width: columns.len(), columns, is_header_doubtful: false, rows }
    }
}

pub(super) fn next_filled(lines: &mut Lines) -> Result<Option<Vec<u8>>, String> {
    loop {
        match lines.read()? {
            Some(line) if lines.is_blank(&line) => {}
            line => return Ok(line),
        }
    }
}

/// Returns one row for each line that is not blank.
pub(super) fn plain(mut lines: Lines) -> Records {
    let rows = move || Ok(next_filled(&mut lines)?.map(|line| (lines.number, vec![line.into()])));
    Records::new(Vec::new(), Box::new(rows))
}

/// Returns the keys of the first object, sorted by name, and the rows. If the first line is not an object,
/// each line is one value.
pub(super) fn json_lines(mut lines: Lines) -> Result<Records, String> {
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
    Ok(Records::new(columns, Box::new(rows)))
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
