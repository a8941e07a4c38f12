//! Writes a log, with one record per chunk of output.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

use super::segments::Segments;
use super::{header, segment_name};
use crate::private;
use crate::process::class::Stream;

/// The single writer of a log.
#[derive(Debug)]
pub(crate) struct LogWriter {
    directory: PathBuf,
    segments: Segments,
    last: Option<File>,
    buffer: Vec<u8>,
}

impl LogWriter {
    /// Creates the writer of an empty log in an existing directory.
    pub(crate) fn new(directory: PathBuf, bytes_max: u64) -> Self {
        Self { directory, segments: Segments::new(bytes_max), last: None, buffer: Vec::new() }
    }

    /// Returns the log's end offset.
    pub(crate) fn end(&self) -> u64 {
        self.segments.end()
    }

    /// Appends a chunk of output and returns its offset. A failed write leaves a gap: its offsets are
    /// consumed, and the next chunk starts a new segment.
    pub(crate) fn append(&mut self, stream: Stream, bytes: &[u8]) -> (u64, io::Result<()>) {
        let placement = self.segments.append(bytes.len() as u64);
        let written =
            self.write(placement.drops, placement.begins.then_some(placement.offset), stream, bytes);
        if written.is_err() {
            self.segments.close();
            self.last = None;
        }
        (placement.offset, written)
    }

    fn write(
        &mut self,
        drops: Option<u64>,
        begins: Option<u64>,
        stream: Stream,
        bytes: &[u8],
    ) -> io::Result<()> {
        if let Some(first) = drops {
            fs::remove_file(self.directory.join(segment_name(first)))?;
        }
        if let Some(first) = begins {
            let path = self.directory.join(segment_name(first));
            self.last = Some(private::options().append(true).create_new(true).open(path)?);
        }
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        // Use one write per record, so that readers never see a partial one unless the disk is full.
        self.buffer.clear();
        self.buffer.extend_from_slice(&header(stream, length));
        self.buffer.extend_from_slice(bytes);
        match &mut self.last {
            Some(file) => file.write_all(&self.buffer),
            None => Err(io::Error::other("no segment is open")),
        }
    }
}
