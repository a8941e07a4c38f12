//! The framing of one item and its result on the standard streams of a pooled process.

use bytes::Bytes;
use phalanx_jobs::items::{Cause, ItemFailure, ItemRun, Pool};

use crate::items::{last_line, not_started};

/// The size limit of a result, which is held in memory.
const RESULT_BYTES_MAX: usize = 16 << 20;

/// The size of a frame's length, and of a result frame's length, item number and status.
const LENGTH_BYTES: usize = 4;
const HEADER_BYTES: usize = LENGTH_BYTES + 8 + 1;

/// An item on its way to a pooled process, and the response so far.
pub(super) struct Exchange {
    pub(super) pool: Pool,
    number: u64,
    request: Vec<u8>,
    /// The number of bytes of the request that were written.
    pub(super) sent: usize,
    pub(super) response: Vec<u8>,
    pub(super) is_complete: bool,
}

/// Returns the failure for output that is not the response to the current item.
pub(super) fn stray_output() -> ItemFailure {
    let message = "the pooled process wrote output that answers no item: write exactly one result for each \
                   item, and everything else to standard error";
    ItemFailure::new(Cause::Aborted, message)
}

fn is_one_line(bytes: &[u8]) -> bool {
    bytes.strip_suffix(b"\n").is_some_and(|line| !line.contains(&b'\n'))
}

impl Exchange {
    pub(super) fn new(pool: Pool, run: &ItemRun) -> Result<Self, ItemFailure> {
        if run.item.file.is_some() {
            return Err(not_started("a pooled process cannot receive input files: pass their paths instead"));
        }
        Self::with_values(pool, run, &run.item.values)
    }

    /// Creates an exchange that sends `values` in place of the item's own.
    pub(super) fn with_values(pool: Pool, run: &ItemRun, values: &[Bytes]) -> Result<Self, ItemFailure> {
        let number = run.index + 1;
        let prefixed = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
        let request = match pool {
            // The output of an earlier step of a pipeline ends with its newline.
            Pool::Lines if matches!(values, [line] if is_one_line(line)) => values[0].to_vec(),
            Pool::Lines if values.iter().any(|value| value.contains(&b'\n')) => {
                return Err(not_started("the item contains a newline: use frames instead of lines"));
            }
            Pool::Lines if values.len() > 1 && values.iter().any(|value| value.contains(&b'\t')) => {
                return Err(not_started(
                    "one of the item's values contains a tab: use frames instead of lines",
                ));
            }
            Pool::Lines => [&values.join(&b'\t')[..], b"\n"].concat(),
            Pool::Frames => {
                let mut body = [&number.to_be_bytes()[..], &run.attempt.to_be_bytes()].concat();
                body.extend(values.iter().flat_map(|value| prefixed(value)));
                prefixed(&body)
            }
        };
        Ok(Self { pool, number, request, sent: 0, response: Vec::new(), is_complete: false })
    }

    pub(super) fn unsent(&self) -> &[u8] {
        &self.request[self.sent..]
    }

    /// Adds bytes from the standard output of the process.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> Result<(), ItemFailure> {
        if self.is_complete {
            return Err(stray_output());
        }
        let start = self.response.len();
        self.response.extend_from_slice(bytes);
        let end = match (self.pool, self.response.first_chunk::<HEADER_BYTES>()) {
            (Pool::Lines, _) => {
                bytes.iter().position(|byte| *byte == b'\n').map(|newline| start + newline + 1)
            }
            (Pool::Frames, None) => None,
            (Pool::Frames, Some(&[a, b, c, d, ref number @ .., status])) => {
                if *number != self.number.to_be_bytes() || status > 1 {
                    return Err(stray_output());
                }
                Some(LENGTH_BYTES.saturating_add(u32::from_be_bytes([a, b, c, d]) as usize))
            }
        };
        if end.unwrap_or(self.response.len()) > RESULT_BYTES_MAX {
            let message = format!(
                "the result of a pooled process exceeds {RESULT_BYTES_MAX} bytes: run without a pool"
            );
            return Err(ItemFailure::new(Cause::OutputLimit, &message));
        }
        if end.is_some_and(|end| end < self.response.len()) {
            return Err(stray_output());
        }
        self.is_complete = end == Some(self.response.len());
        Ok(())
    }

    /// Returns the output in a complete response, and the failure that the process reports with it.
    pub(super) fn result(&self) -> (&[u8], Option<ItemFailure>) {
        match (self.pool, self.response.split_first_chunk::<HEADER_BYTES>()) {
            (Pool::Frames, Some(([.., status], output))) => {
                (output, (*status != 0).then(|| ItemFailure::new(Cause::Error, &last_line(output))))
            }
            _ => (&self.response, None),
        }
    }
}
