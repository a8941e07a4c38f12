//! The format of a snapshot file. Numbers are big-endian, and a *field* is a `u32` length followed by that many
//! bytes.
//!
//! | part | contents |
//! |---|---|
//! | header | `phalanx snapshot`, the format as `u32`, the cluster name as a field, time and revision as `u64` |
//! | requirement, in format 2 | the name of the newest feature in use as a field, and its release as three `u16` |
//! | each entry | the byte 1, the key as a field, the value as a field |
//! | trailer | the byte 0, the number of entries as `u64`, the BLAKE3 hash of all earlier bytes |
//!
//! Versions before 0.1.16 refuse format 2, and would not check a requirement. A snapshot without one keeps format 1.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use phalanx_base::release::{Feature, Release};

use super::SnapshotError;
use crate::transaction::TRANSACTION_BYTES_MAX;

const MAGIC: &[u8] = b"phalanx snapshot";
pub(super) const FORMAT: u32 = 2;
const ENTRY: u8 = 1;
const TRAILER: u8 = 0;

/// The greatest revision of a file. It leaves room for all later revisions.
const REVISION_MAX: u64 = u64::MAX / 2;

/// The description of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The name of the cluster.
    pub cluster: String,
    /// When the snapshot was taken, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The revision of the state.
    pub revision: u64,
    /// The number of keys.
    pub keys: u64,
    /// The feature that every control node needs for a restore, if the file states one.
    pub requirement: Option<Feature>,
}

/// Produces a snapshot file piece by piece.
pub struct SnapshotEncoder {
    output: Vec<u8>,
    /// The hash of the bytes that have been taken.
    hasher: blake3::Hasher,
    keys: u64,
}

phalanx_base::opaque_debug!(SnapshotEncoder);

impl SnapshotEncoder {
    /// Starts a file with this header, in format 1.
    #[must_use]
    pub fn new(cluster: &str, unix_ms: u64, revision: u64) -> Self {
        Self::with_requirement(cluster, unix_ms, revision, None)
    }

    /// Starts a file that may state a requirement.
    #[must_use]
    pub fn with_requirement(
        cluster: &str,
        unix_ms: u64,
        revision: u64,
        requirement: Option<&Feature>,
    ) -> Self {
        let mut encoder = Self { output: MAGIC.to_vec(), hasher: blake3::Hasher::new(), keys: 0 };
        encoder.output.put_u32(if requirement.is_some() { FORMAT } else { 1 });
        encoder.field(cluster.as_bytes());
        encoder.output.put_u64(unix_ms);
        encoder.output.put_u64(revision);

        if let Some(feature) = requirement {
            encoder.field(feature.name().as_bytes());
            encoder.output.put_slice(feature.since().0.map(u16::to_be_bytes).as_flattened());
        }
        encoder
    }

    fn field(&mut self, bytes: &[u8]) {
        self.output.put_u32(bytes.len() as u32);
        self.output.put_slice(bytes);
    }

    /// Appends an entry, and returns the number of bytes that wait to be taken.
    pub fn entry(&mut self, key: &str, value: &[u8]) -> usize {
        self.output.put_u8(ENTRY);
        self.field(key.as_bytes());
        self.field(value);
        self.keys += 1;
        self.output.len()
    }

    /// Returns the next bytes of the file.
    pub fn take(&mut self) -> Vec<u8> {
        self.hasher.update(&self.output);
        std::mem::take(&mut self.output)
    }

    /// Returns the rest of the file.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.output.put_u8(TRAILER);
        self.output.put_u64(self.keys);
        let mut rest = self.take();
        rest.put_slice(self.hasher.finalize().as_bytes());
        rest
    }
}

/// Parses and verifies a snapshot file piece by piece. It buffers at most one entry.
#[derive(Default)]
pub struct SnapshotDecoder {
    input: BytesMut,
    /// The hash of the bytes before `input`.
    hasher: blake3::Hasher,
    /// The header, and the number of entries so far.
    info: Option<SnapshotInfo>,
    is_complete: bool,
}

phalanx_base::opaque_debug!(SnapshotDecoder);

impl SnapshotDecoder {
    /// Adds the next bytes of the file, and returns the entries that they complete. Those are unverified until
    /// [`finish`](Self::finish) succeeds.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the bytes so far are not the start of a valid file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<(String, Bytes)>, SnapshotError> {
        self.input.put_slice(bytes);
        let mut entries = Vec::new();
        while !self.input.is_empty() {
            match self.parse() {
                Ok(entry) => entries.extend(entry),
                Err(SnapshotError::Truncated) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(entries)
    }

    /// Returns the description of the file so far, once its header is complete. It is unverified.
    #[must_use]
    pub fn header(&self) -> Option<&SnapshotInfo> {
        self.info.as_ref()
    }

    /// Returns the description of a complete, verified file.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Truncated`] if the end of the file is missing.
    pub fn finish(self) -> Result<SnapshotInfo, SnapshotError> {
        self.info.filter(|_| self.is_complete).ok_or(SnapshotError::Truncated)
    }

    /// Consumes one part of the file. Consumes nothing if that part is truncated.
    fn parse(&mut self) -> Result<Option<(String, Bytes)>, SnapshotError> {
        if self.is_complete {
            return Err(SnapshotError::Corrupt("data follows the checksum"));
        }
        let (mut input, mut entry) = (Input(&self.input), None);
        match &mut self.info {
            None => self.info = Some(input.header()?),
            Some(info) => match input.take(1)?[0] {
                ENTRY => {
                    let (key, value) = (input.text()?, input.field()?);
                    entry = Some((key.to_owned(), Bytes::copy_from_slice(value)));
                    info.keys += 1;
                }
                TRAILER => {
                    let keys = input.take(8)?.get_u64();
                    let hashed = &self.input[..self.input.len() - input.0.len()];
                    let hash = self.hasher.clone().update(hashed).finalize();
                    if input.take(blake3::OUT_LEN)? != hash.as_bytes() || keys != info.keys {
                        return Err(SnapshotError::Corrupt("the checksum does not match"));
                    }
                    self.is_complete = true;
                }
                _ => return Err(SnapshotError::Corrupt("an entry is malformed")),
            },
        }
        let consumed = self.input.len() - input.0.len();
        self.hasher.update(&self.input.split_to(consumed));
        Ok(entry)
    }
}

/// The unparsed bytes.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], SnapshotError> {
        self.0.split_off(..length).ok_or(SnapshotError::Truncated)
    }

    fn field(&mut self) -> Result<&'a [u8], SnapshotError> {
        match self.take(4)?.get_u32() as usize {
            length @ ..=TRANSACTION_BYTES_MAX => self.take(length),
            _ => Err(SnapshotError::Corrupt("a length exceeds the limit")),
        }
    }

    fn text(&mut self) -> Result<&'a str, SnapshotError> {
        std::str::from_utf8(self.field()?).map_err(|_| SnapshotError::Corrupt("a name is not UTF-8"))
    }

    fn header(&mut self) -> Result<SnapshotInfo, SnapshotError> {
        if self.0.iter().zip(MAGIC).any(|(byte, expected)| byte != expected) {
            return Err(SnapshotError::NotASnapshot);
        }
        self.take(MAGIC.len())?;
        let format = self.take(4)?.get_u32();
        match format {
            0 => return Err(SnapshotError::NotASnapshot),
            1..=FORMAT => {}
            _ => return Err(SnapshotError::LaterFormat(format)),
        }

        let cluster = self.text()?.to_owned();
        let unix_ms = self.take(8)?.get_u64();
        let revision = self.take(8)?.get_u64();
        if revision > REVISION_MAX {
            return Err(SnapshotError::Corrupt("the revision exceeds the limit"));
        }

        let requirement = if format == 1 { None } else { Some(self.feature()?) };
        Ok(SnapshotInfo { cluster, unix_ms, revision, keys: 0, requirement })
    }

    fn feature(&mut self) -> Result<Feature, SnapshotError> {
        let name = self.text()?.to_owned();
        let mut numbers = self.take(6)?;
        Ok(Feature::recorded(name, Release([(); 3].map(|()| numbers.get_u16()))))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(entries: &[(String, Bytes)]) -> Vec<u8> {
        let (mut encoder, mut file) = (SnapshotEncoder::new("shop", 5, 7), Vec::new());
        for (key, value) in entries {
            encoder.entry(key, value);
            file.extend(encoder.take());
        }
        [file, encoder.finish()].concat()
    }

    fn verify(file: &[u8]) -> Result<SnapshotInfo, SnapshotError> {
        let mut decoder = SnapshotDecoder::default();
        decoder.push(file)?;
        decoder.finish()
    }

    #[test]
    fn format_1_is_stable() {
        let body = b"phalanx snapshot\0\0\0\x01\0\0\0\x04shop\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x07\
                     \x01\0\0\0\x01k\0\0\0\x02v1\0\0\0\0\0\0\0\0\x01";
        let recorded = [&body[..], blake3::hash(body).as_bytes()].concat();
        assert_eq!(file(&[("k".into(), "v1".into())]), recorded);
        assert_eq!(
            verify(&recorded),
            Ok(SnapshotInfo { cluster: "shop".into(), unix_ms: 5, revision: 7, keys: 1, requirement: None })
        );
    }

    #[test]
    fn format_2_is_stable() {
        let feature = Feature::recorded("x".to_owned(), Release::V0_1_15);
        let body = b"phalanx snapshot\0\0\0\x02\0\0\0\x04shop\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x07\
                     \0\0\0\x01x\0\0\0\x01\0\x0f\0\0\0\0\0\0\0\0\0";
        let recorded = [&body[..], blake3::hash(body).as_bytes()].concat();

        assert_eq!(SnapshotEncoder::with_requirement("shop", 5, 7, Some(&feature)).finish(), recorded);
        assert_eq!(verify(&recorded).unwrap().requirement, Some(feature));
    }

    #[test]
    fn every_truncation_and_flipped_bit_is_detected() {
        let file = file(&[("a".into(), "1".into()), ("b".into(), Bytes::new())]);
        for at in 0..file.len() {
            assert_eq!(verify(&file[..at]), Err(SnapshotError::Truncated));
            for bit in 0..8 {
                let mut flipped = file.clone();
                flipped[at] ^= 1 << bit;
                assert!(verify(&flipped).is_err(), "byte {at}, bit {bit}");
            }
        }
        assert!(matches!(verify(&[&file[..], b"\n"].concat()), Err(SnapshotError::Corrupt(_))));
        assert_eq!(verify(b"name"), Err(SnapshotError::NotASnapshot));
        assert_eq!(verify(b"phalanx snapshot\0\0\0\x03"), Err(SnapshotError::LaterFormat(3)));
        assert!(matches!(
            verify(&SnapshotEncoder::new("shop", 0, u64::MAX).finish()),
            Err(SnapshotError::Corrupt(_))
        ));
    }

    proptest! {
        #[test]
        fn entries_round_trip_in_pieces_of_any_size(entries: Vec<(String, Vec<u8>)>, size in 1..200_usize) {
            let entries: Vec<(String, Bytes)> = entries.into_iter().map(|(k, v)| (k, v.into())).collect();
            let (file, mut decoder) = (file(&entries), SnapshotDecoder::default());
            let decoded: Vec<_> = file.chunks(size).flat_map(|piece| decoder.push(piece).unwrap()).collect();
            prop_assert_eq!(decoder.finish().unwrap().keys, entries.len() as u64);
            prop_assert_eq!(decoded, entries);
        }
    }
}
