//! The subset of the tar format that copies an item's files into and out of a container.

use bytes::{Buf, Bytes};
use futures_util::stream::{BoxStream, TryStreamExt};
use phalanx_jobs::items::ItemFailure;

use crate::items::disk_failure;

const BLOCK: usize = 512;

/// The size limit of an extended header.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

/// The type flags of entries.
pub(super) const FILE: u8 = b'0';
pub(super) const HARD_LINK: u8 = b'1';
pub(super) const DIRECTORY: u8 = b'5';
pub(super) const SYMBOLIC_LINK: u8 = b'2';
const LONG_NAME: u8 = b'L';
const LONG_LINK: u8 = b'K';
const PAX: u8 = b'x';

/// The two empty blocks that end an archive.
pub(super) const END: &[u8] = &[0; 2 * BLOCK];

/// Returns the zeros that follow `len` bytes of content.
pub(super) fn padding(len: u64) -> &'static [u8] {
    &END[..(len.wrapping_neg() % BLOCK as u64) as usize]
}

/// Returns the blocks that precede an entry's content, in the GNU format. `modified` is in Unix seconds.
pub(super) fn header(path: &[u8], kind: u8, mode: u32, len: u64, modified: u64) -> Vec<u8> {
    let mut block = [0; BLOCK];
    let (short, rest) = path.split_at(path.len().min(100));
    block[..short.len()].copy_from_slice(short);
    block[100..124].copy_from_slice(format!("{mode:07o}\0{0:07}\0{0:07}\0", 0).as_bytes());
    if len < 1 << 33 {
        block[124..135].copy_from_slice(format!("{len:011o}").as_bytes());
    } else {
        block[124] = 0x80;
        block[128..136].copy_from_slice(&len.to_be_bytes());
    }
    block[136..156].copy_from_slice(format!("{:011o}\0        ", modified % (1 << 33)).as_bytes());
    block[156] = kind;
    block[257..265].copy_from_slice(b"ustar  \0");
    let checksum: u32 = block.iter().copied().map(u32::from).sum();
    block[148..155].copy_from_slice(format!("{checksum:06o}\0").as_bytes());
    if rest.is_empty() {
        return block.to_vec();
    }
    let len = path.len() as u64 + 1;
    [&header(b"././@LongLink", LONG_NAME, 0, len, 0)[..], path, b"\0", padding(len), &block].concat()
}

/// Returns the blocks of a symbolic link.
pub(super) fn link(path: &[u8], target: &[u8], modified: u64) -> Vec<u8> {
    let len = target.len() as u64 + 1;
    let (long, link) =
        (header(b"././@LongLink", LONG_LINK, 0, len, 0), header(path, SYMBOLIC_LINK, 0o777, 0, modified));
    [&long[..], target, b"\0", padding(len), &link].concat()
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) path: Vec<u8>,
    /// The target of a link.
    pub(super) link: Vec<u8>,
    pub(super) kind: u8,
    pub(super) mode: u32,
    pub(super) len: u64,
    pub(super) modified: u64,
}

/// Reads an archive in the ustar, PAX or GNU format.
pub(super) struct Reader<'a> {
    source: BoxStream<'a, Result<Bytes, ItemFailure>>,
    buffer: Bytes,
    /// The unread bytes of the current entry, and the padding after them.
    remaining: u64,
    padding: usize,
}

fn malformed() -> ItemFailure {
    disk_failure("the Docker daemon sent a truncated or malformed archive")
}

fn text(field: &[u8]) -> &[u8] {
    field.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    match digits {
        [0x80, bytes @ ..] => {
            bytes.iter().try_fold(0, |sum: u64, byte| Some(sum.checked_mul(256)? | u64::from(*byte)))
        }
        _ => u64::from_str_radix(str::from_utf8(text(digits)).ok()?.trim(), radix).ok(),
    }
}

/// Applies PAX records, which have the form `LENGTH KEY=VALUE\n`.
fn apply_records(mut records: &[u8], entry: &mut Entry) -> Option<()> {
    while let Some(space) = records.iter().position(|byte| *byte == b' ') {
        let (record, rest) = records.split_at_checked(number(&records[..space], 10)?.try_into().ok()?)?;
        let mut parts = record.get(space + 1..)?.strip_suffix(b"\n")?.splitn(2, |byte| *byte == b'=');
        match (parts.next()?, parts.next()?) {
            (b"path", path) => entry.path = path.to_vec(),
            (b"linkpath", path) => entry.link = path.to_vec(),
            (b"size", len) => entry.len = number(len, 10)?,
            _ => {}
        }
        records = rest;
    }
    Some(())
}

impl<'a> Reader<'a> {
    pub(super) fn new(source: BoxStream<'a, Result<Bytes, ItemFailure>>) -> Self {
        Self { source, buffer: Bytes::new(), remaining: 0, padding: 0 }
    }

    /// Returns the next piece of the current entry's content.
    pub(super) async fn read(&mut self) -> Result<Option<Bytes>, ItemFailure> {
        if self.remaining == 0 {
            return Ok(None);
        }
        while !self.buffer.has_remaining() {
            self.buffer = self.source.try_next().await?.ok_or_else(malformed)?;
        }
        let len = self.remaining.min(self.buffer.len() as u64);
        self.remaining -= len;
        Ok(Some(self.buffer.split_to(len as usize)))
    }

    async fn read_exact(&mut self, len: u64) -> Result<Vec<u8>, ItemFailure> {
        let mut bytes = Vec::new();
        self.remaining = len;
        while let Some(piece) = self.read().await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Skips the rest of the current entry, and returns the next one.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, ItemFailure> {
        while self.read().await?.is_some() {}
        // The fields that extended headers override.
        let mut entry = Entry::default();
        loop {
            self.read_exact(self.padding as u64).await?;
            let block = self.read_exact(BLOCK as u64).await?;
            if block == END[..BLOCK] {
                return Ok(None);
            }
            let (kind, len) = (block[156], number(&block[124..136], 8).ok_or_else(malformed)?);
            self.padding = padding(len).len();
            match kind {
                PAX | LONG_NAME | LONG_LINK if len > EXTENSION_BYTES_MAX => return Err(malformed()),
                PAX => apply_records(&self.read_exact(len).await?, &mut entry).ok_or_else(malformed)?,
                LONG_NAME => entry.path = text(&self.read_exact(len).await?).to_vec(),
                LONG_LINK => entry.link = text(&self.read_exact(len).await?).to_vec(),
                _ => {
                    if entry.path.is_empty() {
                        let prefix =
                            if &block[257..263] == b"ustar\0" { text(&block[345..500]) } else { b"" };
                        let slash: &[u8] = if prefix.is_empty() { b"" } else { b"/" };
                        entry.path = [prefix, slash, text(&block[..100])].concat();
                    }
                    if entry.link.is_empty() {
                        entry.link = text(&block[157..257]).to_vec();
                    }
                    let (mode, len) =
                        (number(&block[100..108], 8).unwrap_or_default() as u32, entry.len.max(len));
                    (self.remaining, self.padding) = (len, padding(len).len());
                    let modified = number(&block[136..148], 8).unwrap_or_default();
                    return Ok(Some(Entry { kind, mode, len, modified, ..entry }));
                }
            }
        }
    }
}
