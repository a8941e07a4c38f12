//! Reads HTTP response bodies, either completely up to a size limit or line by line for a watch.

use reqwest::Response;

use super::{HttpError, transfer};

/// Reads a complete response body. Fails and stops reading as soon as the body exceeds `bytes_max`.
pub(crate) async fn read_body(response: &mut Response, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(transfer)? {
        if body.len() + chunk.len() > bytes_max {
            return Err(HttpError::TooLong { bytes_max });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// A line reader for a streaming HTTP response body.
pub(crate) struct Lines {
    response: Response,
    buffer: Vec<u8>,
    /// The length of the buffer prefix that is known to contain no newline, so that a long line that arrives
    /// in small chunks is scanned only once.
    searched: usize,
    line_bytes_max: usize,
}

impl Lines {
    pub(crate) fn new(response: Response, line_bytes_max: usize) -> Self {
        Self { response, buffer: Vec::new(), searched: 0, line_bytes_max }
    }

    /// Returns the next non-empty line without its line ending, or `None` at the end of the body. An
    /// unterminated last line was truncated and is dropped. Cancellation safe: received data stays buffered.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<u8>>, HttpError> {
        loop {
            if let Some(line) = self.take() {
                return Ok(Some(line));
            }
            if self.buffer.len() > self.line_bytes_max {
                return Err(HttpError::TooLong { bytes_max: self.line_bytes_max });
            }
            match self.response.chunk().await.map_err(transfer)? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None => return Ok(None),
            }
        }
    }

    fn take(&mut self) -> Option<Vec<u8>> {
        loop {
            let Some(end) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') else {
                self.searched = self.buffer.len();
                return None;
            };
            let rest = self.buffer.split_off(self.searched + end + 1);
            let mut line = std::mem::replace(&mut self.buffer, rest);
            self.searched = 0;
            line.truncate(line.trim_ascii_end().len());
            if !line.is_empty() {
                return Some(line);
            }
        }
    }
}
