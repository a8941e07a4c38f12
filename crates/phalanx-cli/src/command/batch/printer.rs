//! Writes the output of items to standard output and standard error.

use std::io::{self, ErrorKind, IsTerminal};

use futures_util::StreamExt;
use phalanx::JobClass;
use phalanx_batch::internal::ItemResult;
use phalanx_jobs::items::{CHUNK_BYTES, Cause, ChunkStore, ContentError, Item, ItemFailure};
use phalanx_operator::api::batches::SettingsView;

use super::call_output;
use super::held_items::Python;
use super::progress::Progress;
use crate::exit::{Exit, Failure};
use crate::output::{Format, RawOutput, escape};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Out,
    Err,
}

/// Writes the output of items without interleaving them, and many short outputs with one system call.
pub(super) struct Printer {
    pub(super) format: Format,
    /// Whether each line starts with its item's values and a tab.
    pub(super) tags: bool,
    /// Whether the last line of an item on each stream is unfinished.
    is_mid_line: [bool; 2],
    /// If the items are Python calls, the stream at the current position of the log.
    call_stream: Option<Stream>,
    is_raw: bool,
    output: RawOutput,
    is_terminal: bool,
    stream: Stream,
    buffer: Vec<u8>,
}

impl Printer {
    pub(super) fn new(format: Format, is_raw: bool, tags: bool) -> Self {
        let (output, is_terminal) = (RawOutput::new(is_raw), io::stdout().is_terminal());
        Self {
            format,
            tags,
            is_mid_line: [false; 2],
            call_stream: None,
            is_raw,
            output,
            is_terminal,
            stream: Stream::Out,
            buffer: Vec::new(),
        }
    }

    /// Unless the output is raw, prints the two streams in the logs of Python calls, and omits their pickled results.
    pub(super) fn for_class(self, class: &str) -> Self {
        Self { call_stream: (class == Python::NAME && !self.is_raw).then_some(Stream::Err), ..self }
    }

    /// Returns another printer with the same settings.
    pub(super) fn fork(&self) -> Self {
        Self { call_stream: self.call_stream, ..Self::new(self.format, self.is_raw, self.tags) }
    }

    /// Returns the prefix of an item's lines.
    pub(super) fn tag(index: u64, item: &Item) -> String {
        let values = escape::bytes(&item.values.join(&b' '));
        if item.values.is_empty() { format!("{}\t", index + 1) } else { values + "\t" }
    }

    /// Prints a piece of an item's output.
    pub(super) fn write(
        &mut self,
        stream: Stream,
        bytes: &[u8],
        tag: &str,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let Some(current) = &mut self.call_stream else {
            return self.write_lines(stream, bytes, tag, progress);
        };
        let parts = call_output::split(bytes, current);
        parts.into_iter().try_for_each(|(stream, text)| self.write_lines(stream, text, tag, progress))
    }

    fn write_lines(
        &mut self,
        stream: Stream,
        bytes: &[u8],
        tag: &str,
        progress: &Progress,
    ) -> Result<(), Failure> {
        for line in bytes.split_inclusive(|byte| !tag.is_empty() && *byte == b'\n') {
            if !std::mem::replace(&mut self.is_mid_line[stream as usize], !line.ends_with(b"\n")) {
                self.push(stream, tag.as_bytes(), progress)?;
            }
            self.push(stream, line, progress)?;
        }
        Ok(())
    }

    /// Ends an item's stream. Files and pipes get the exact output. On a terminal, the bar would erase an unfinished line.
    pub(super) fn end(&mut self, stream: Stream, progress: &Progress) -> Result<(), Failure> {
        let needs_newline = std::mem::take(&mut self.is_mid_line[stream as usize])
            && (stream == Stream::Err || self.is_terminal || self.tags);
        self.push(stream, if needs_newline { b"\n" } else { b"" }, progress)
    }

    /// Prints an attempt's streams from `offsets` on. The inner error is that of a download.
    pub(super) async fn print(
        &mut self,
        result: &ItemResult,
        (offsets, tag): ([u64; 2], &str),
        chunks: &dyn ChunkStore,
        progress: &Progress,
    ) -> Result<Result<(), ContentError>, Failure> {
        let streams = [(Stream::Out, &result.end.output), (Stream::Err, &result.end.log)];
        self.call_stream = self.call_stream.and(Some(Stream::Err));
        for (stream, content) in streams.into_iter().skip(self.call_stream.is_some().into()) {
            let (mut pieces, mut skipped) = (content.stream(chunks), offsets[stream as usize]);
            while offsets[stream as usize] < content.size()
                && let Some(piece) = pieces.next().await
            {
                let piece = match piece {
                    Ok(piece) => piece,
                    Err(error) => return self.end(stream, progress).map(|()| Err(error)),
                };
                let start = skipped.min(piece.len() as u64);
                skipped -= start;
                self.write(stream, &piece[start as usize..], tag, progress)?;
            }
            self.end(stream, progress)?;
        }
        self.end(Stream::Out, progress).map(Ok)
    }

    pub(super) fn note_failure(
        &mut self,
        result: &ItemResult,
        name: &str,
        progress: &Progress,
    ) -> Result<(), Failure> {
        if result.is_cancelled() {
            return self.note(&format!("{name} was cancelled"), progress);
        }
        if let Some(ItemFailure { cause, message, .. }) = &result.end.failure {
            let (attempt, worker) = (result.attempt, &result.worker);
            // After an exit, the message only repeats the end of the log.
            let is_new = !message.is_empty() && !matches!(cause, Cause::Exit(_));
            let details = if is_new { format!(": {message}") } else { String::new() };
            let settings = result.settings().filter(|it| it.revision > 0 || *cause == Cause::OutOfMemory);
            let settings =
                settings.map(|it| format!(" ({})", SettingsView::from(it).summary)).unwrap_or_default();
            self.note(
                &format!("{name} failed in attempt {attempt} on {worker}{settings}: {cause}{details}"),
                progress,
            )?;
        }
        Ok(())
    }

    pub(super) fn note(&mut self, text: &str, progress: &Progress) -> Result<(), Failure> {
        self.push(Stream::Err, format!("phalanx: {}\n", escape::line(text)).as_bytes(), progress)
    }

    pub(super) fn push(&mut self, stream: Stream, bytes: &[u8], progress: &Progress) -> Result<(), Failure> {
        if !bytes.is_empty() {
            if stream != self.stream || self.buffer.len() >= CHUNK_BYTES {
                self.flush(progress)?;
            }
            self.stream = stream;
            self.buffer.extend_from_slice(bytes);
        }
        Ok(())
    }

    pub(super) fn flush(&mut self, progress: &Progress) -> Result<(), Failure> {
        let written = match self.stream {
            _ if self.buffer.is_empty() => Ok(()),
            Stream::Out => progress.suspend(|| self.output.write_out(&self.buffer)),
            // As with every diagnostic, a closed standard error does not end the command.
            Stream::Err => progress.suspend(|| self.output.write_err(&self.buffer)).or(Ok(())),
        };
        self.buffer.clear();
        written.map_err(|error| match error.kind() {
            ErrorKind::BrokenPipe => Failure::new(Exit::BrokenPipe, ""),
            _ => Failure::failed(format!("cannot write to standard output: {error}")),
        })
    }
}
