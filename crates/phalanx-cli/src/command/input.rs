//! Reads a payload that is given as a command-line argument or on standard input.

use std::io::{self, Read};

use bytes::Bytes;

use crate::size::Size;

/// How many bytes beyond the size limit are still read from an oversized input, only to report its size in
/// the error.
const COUNTED_MAX: u64 = 1 << 30;

/// Returns the bytes of `argument`, or of standard input if it is `-`.
///
/// # Errors
/// Standard input that exceeds `bytes_max` is rejected rather than truncated. The inner error states its size
/// and the limit.
pub(super) fn read_payload(argument: String, bytes_max: u64) -> io::Result<Result<Bytes, String>> {
    if argument == "-" { read(&mut io::stdin().lock(), bytes_max) } else { Ok(Ok(argument.into())) }
}

fn read(source: &mut impl Read, bytes_max: u64) -> io::Result<Result<Bytes, String>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 <= bytes_max {
        return Ok(Ok(bytes.into()));
    }
    let counted = bytes.len() as u64 + io::copy(&mut source.take(COUNTED_MAX), &mut io::sink())?;
    let or_more = if counted > COUNTED_MAX { " or more" } else { "" };
    Ok(Err(format!("standard input is {}{or_more}, but the limit is {}", Size(counted), Size(bytes_max))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_input_is_reported_with_its_full_size() {
        let length = |bytes| read(&mut io::repeat(7).take(bytes), 768 << 10).unwrap().map(|read| read.len());
        assert_eq!(length(768 << 10), Ok(768 << 10));
        let refused = length(10 << 20).unwrap_err();
        assert_eq!(refused, "standard input is 10.0 MiB, but the limit is 768.0 KiB");
    }
}
