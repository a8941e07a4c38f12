//! The output of Python calls, whose two streams share the item's log.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use phalanx_batch::internal::{ALL_ITEMS, RunningItem};
use phalanx_jobs::items::BatchId;
use serde_json::{Value, json};

use super::connection::Connection;
use super::printer::Stream;

/// The bytes that enclose standard output in the log.
const STDOUT_START: u8 = 2;
const STDOUT_END: u8 = 3;

const CONCURRENCY: usize = 4;

/// Splits a piece of a log that begins in `current`, and sets that to the stream in which the piece ends.
pub(super) fn split<'a>(piece: &'a [u8], current: &mut Stream) -> Vec<(Stream, &'a [u8])> {
    let parts = piece.split_inclusive(|byte| matches!(*byte, STDOUT_START | STDOUT_END));
    Vec::from_iter(parts.map(|part| {
        let (stream, text);
        (stream, text, *current) = match part {
            [text @ .., STDOUT_START] => (Stream::Err, text, Stream::Out),
            [text @ .., STDOUT_END] => (Stream::Out, text, Stream::Err),
            text => (*current, text, *current),
        };
        (stream, text)
    }))
}

/// Returns what running attempts have logged beyond their `offsets`, with a row of index, attempt and size for each
/// piece. Errors are ignored, because the result has the whole log.
pub(super) async fn poll(
    connection: &Connection,
    id: BatchId,
    offsets: &BTreeMap<String, u64>,
) -> (Vec<Value>, Vec<Bytes>) {
    let running = connection.batches.running_items(id, ALL_ITEMS).await.unwrap_or_default();
    let read = |RunningItem { index, worker, live, .. }| async move {
        let (run, [_, size]) = (live?.run, live?.sizes?);
        let attempt = json!([index, worker.as_str(), format!("{run:?}")]).to_string();
        let offset = Some(offsets.get(&attempt).copied().unwrap_or(0)).filter(|offset| *offset < size)?;
        match connection.batches.live_output(id, worker, run, [0, offset]).await {
            Ok(Some([_, log])) => Some((json!([index, attempt, log.len()]), log)),
            _ => None,
        }
    };
    stream::iter(running.items).map(read).buffered(CONCURRENCY).filter_map(std::future::ready).unzip().await
}
