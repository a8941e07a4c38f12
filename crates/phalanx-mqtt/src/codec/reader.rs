//! Decoding of MQTT's primitive data types.

use super::malformed::{Parsed, malformed};

/// A cursor over the unread bytes of a packet.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn take(&mut self, bytes: usize) -> Parsed<&'a [u8]> {
        let Some((taken, rest)) = self.0.split_at_checked(bytes) else {
            return malformed("the packet ends in the middle of a field");
        };
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Parsed<[u8; N]> {
        let Some((taken, rest)) = self.0.split_first_chunk::<N>() else {
            return malformed("the packet ends in the middle of an integer");
        };
        self.0 = rest;
        Ok(*taken)
    }

    pub(super) fn u8(&mut self) -> Parsed<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn u16(&mut self) -> Parsed<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Parsed<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a byte that must be 0 or 1.
    pub(super) fn flag(&mut self) -> Parsed<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => super::malformed::forbidden("a boolean property is neither 0 nor 1"),
        }
    }

    /// Reads a packet ID, which must not be 0.
    pub(super) fn packet_id(&mut self) -> Parsed<u16> {
        match self.u16()? {
            0 => malformed("the packet ID is 0"),
            id => Ok(id),
        }
    }

    /// Reads a Variable Byte Integer, which must use its shortest encoding.
    pub(super) fn variable(&mut self) -> Parsed<u32> {
        match variable(self.0) {
            Some(Some((value, bytes))) if bytes == 1 || value >= 1 << (7 * (bytes - 1)) => {
                self.0 = self.0.get(bytes..).unwrap_or_default();
                Ok(value)
            }
            Some(_) => malformed("a Variable Byte Integer is truncated or not minimally encoded"),
            None => malformed("a Variable Byte Integer has more than four bytes"),
        }
    }

    pub(super) fn binary(&mut self) -> Parsed<&'a [u8]> {
        let bytes = self.u16()?;
        self.take(usize::from(bytes))
    }

    pub(super) fn text(&mut self) -> Parsed<&'a str> {
        text(self.binary()?)
    }
}

/// Validates an MQTT string: UTF-8 without surrogates or NUL characters.
pub(super) fn text(bytes: &[u8]) -> Parsed<&str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !bytes.contains(&0) => Ok(text),
        Ok(_) => malformed("a string contains a NUL character"),
        Err(_) => malformed("a string is not valid UTF-8"),
    }
}

/// Decodes a Variable Byte Integer into its value and encoded length. Returns `Some(None)` if more bytes are
/// needed, and `None` if it is longer than four bytes.
pub(super) fn variable(bytes: &[u8]) -> Option<Option<(u32, usize)>> {
    let mut value = 0;
    for index in 0..4 {
        let Some(&byte) = bytes.get(index) else { return Some(None) };
        value |= u32::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Some(Some((value, index + 1)));
        }
    }
    None
}
