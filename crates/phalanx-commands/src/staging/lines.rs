//! Reads a text file of any size line by line, in the encodings that editors and spreadsheets write.

use std::io::{self, BufRead, Cursor, Read};

use phalanx_batch::internal::ITEM_BYTES_MAX;

use crate::form::placeholders::ITEM_TEXT_BYTES_MAX;
use crate::text::Size;

#[derive(Clone, Copy)]
enum Encoding {
    /// UTF-8, or any other superset of ASCII. The bytes pass through unchanged.
    Bytes,
    /// Bytes in which NUL ends a line, and line endings are ordinary text.
    NulSeparated,
    Utf16(fn([u8; 2]) -> u16),
}

/// The lines of a file, without a byte order mark and without their LF, CRLF or CR.
pub struct Lines {
    input: Box<dyn BufRead + Send>,
    encoding: Encoding,
    is_after_return: bool,
    /// The number of the line that was read last, counted from 1.
    pub number: u64,
    /// The line ending before the line that was read last.
    pub separator: &'static [u8],
    /// The maximum length of a line. `None` means that the lines are batch items, to which `ITEM_BYTES_MAX` applies.
    length_max: Option<usize>,
}

impl Lines {
    /// Detects UTF-16 only by its byte order mark, because without one it resembles NUL-separated text.
    pub fn new(mut input: impl BufRead + Send + 'static, is_nul_separated: bool) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(2).read_to_end(&mut start)?;
        let encoding = match start[..] {
            _ if is_nul_separated => Encoding::NulSeparated,
            [0xff, 0xfe] => Encoding::Utf16(u16::from_le_bytes),
            [0xfe, 0xff] => Encoding::Utf16(u16::from_be_bytes),
            _ => Encoding::Bytes,
        };
        let input = Box::new(Cursor::new(start).chain(input));
        Ok(Self { input, encoding, is_after_return: false, number: 0, separator: b"", length_max: None })
    }

    /// Reads lines that are not the items of a batch.
    pub fn with_limit(input: Box<dyn BufRead + Send>, length_max: usize) -> io::Result<Self> {
        Ok(Self { length_max: Some(length_max), ..Self::new(input, false)? })
    }

    /// Returns whether a line stands for no item. Between NUL bytes, whitespace is a valid file name.
    pub fn is_blank(&self, line: &[u8]) -> bool {
        line.is_empty() || !matches!(self.encoding, Encoding::NulSeparated) && line.trim_ascii().is_empty()
    }

    /// Returns the next line, or an error that names it.
    pub fn read(&mut self) -> Result<Option<Vec<u8>>, String> {
        self.number += 1;
        let mut line = self.decode().map_err(|error| format!("line {}: {error}", self.number))?;
        if let Some(line) = &mut line
            && self.number == 1
            && line.starts_with("\u{feff}".as_bytes())
        {
            line.drain(..3);
        }
        Ok(line)
    }

    fn decode(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (mut units, has_lines) = (Vec::new(), !matches!(self.encoding, Encoding::NulSeparated));
        self.separator = if self.is_after_return { b"\r" } else { b"\n" };
        loop {
            let Some(unit) = self.unit()? else {
                if units.is_empty() {
                    return Ok(None);
                }
                break;
            };
            let was_after_return = std::mem::replace(&mut self.is_after_return, unit == 0x0d);
            match unit {
                0x0a if has_lines && was_after_return => self.separator = b"\r\n",
                0x0a | 0x0d if has_lines => break,
                0 if self.length_max.is_some() => {
                    return Err(io::Error::other("contains a NUL byte: save the file as UTF-8"));
                }
                0 if has_lines => {
                    return Err(io::Error::other(
                        "contains a NUL byte: use --null if it separates items, or save the file as UTF-8",
                    ));
                }
                0 => break,
                _ if units.len() == self.length_max.unwrap_or(ITEM_BYTES_MAX) => {
                    let too_long = |length| format!("is longer than {}", Size(length as u64));
                    return Err(io::Error::other(self.length_max.map_or_else(too_large, too_long)));
                }
                _ => units.push(unit),
            }
        }
        Ok(Some(match self.encoding {
            Encoding::Bytes | Encoding::NulSeparated => units.iter().map(|unit| *unit as u8).collect(),
            Encoding::Utf16(_) => String::from_utf16(&units).map_err(|_| not_utf16())?.into_bytes(),
        }))
    }

    fn unit(&mut self) -> io::Result<Option<u16>> {
        let mut bytes = self.input.by_ref().bytes();
        let Some(first) = bytes.next().transpose()? else { return Ok(None) };
        Ok(Some(match self.encoding {
            Encoding::Bytes | Encoding::NulSeparated => first.into(),
            Encoding::Utf16(to_unit) => to_unit([first, bytes.next().ok_or_else(not_utf16)??]),
        }))
    }
}

fn not_utf16() -> io::Error {
    io::Error::other("is not valid UTF-16; save the file as UTF-8")
}

/// Returns the error for an item that exceeds the size limit.
pub fn too_large() -> String {
    format!(
        "an item may have at most {}; pass larger inputs as files with --each",
        Size(ITEM_TEXT_BYTES_MAX as u64)
    )
}
