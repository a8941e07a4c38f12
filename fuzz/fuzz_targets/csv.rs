//! Fuzzes the reader of CSV and tab-separated files. Accepted rows must round-trip through quoted CSV.

#![cfg_attr(libfuzzer, no_main)]

use std::io::Cursor;

use bytes::Bytes;
use fuzz::fuzz_target;
use phalanx_commands::staging::lines::Lines;
use phalanx_commands::staging::table;
use phalanx_commands::staging::warnings::WarningSink;

fn parse(file: &[u8], has_header: bool) -> Option<Vec<Vec<Bytes>>> {
    let lines = Lines::new(Cursor::new(file.to_vec()), false).ok()?;
    let mut records = table::open(lines, has_header, None, &WarningSink::new(|_| ())).ok()?;

    let mut rows = Vec::new();
    while let Some((_, row)) = (records.rows)().ok()? {
        assert_eq!(row.len(), records.width);
        rows.push(row);
    }
    Some(rows)
}

fn quote(field: &Bytes) -> Vec<u8> {
    let escaped = Vec::from_iter(field.split(|byte| *byte == b'"')).join(&b"\"\""[..]);
    [b"\"", &escaped[..], b"\""].concat()
}

fuzz_target!(|input: (bool, &[u8])| {
    let (has_header, file) = input;
    let Some(rows) = parse(file, has_header) else { return };

    let mut quoted = b"sep=,\n".to_vec();
    for row in &rows {
        quoted.extend(Vec::from_iter(row.iter().map(quote)).join(&b','));
        quoted.push(b'\n');
    }
    assert_eq!(parse(&quoted, false), Some(rows));
});
