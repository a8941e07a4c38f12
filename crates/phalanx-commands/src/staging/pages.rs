//! Reads the items of a source in portions, on a thread of their own.

use std::collections::VecDeque;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use futures_util::{Stream, stream};
use phalanx_batch::BatchError;
use phalanx_batch::internal::{Items, PAGE_BYTES_MAX};
use phalanx_jobs::items::{INLINE_BYTES_MAX, Item, Repetitions};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::error::{invalid, storage_error};

/// The number of pages that are read ahead of the upload.
const PAGES_AHEAD: usize = 2;

/// The longest time for which an item of a stream waits for its page to fill.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// The number of items of a stream that are read ahead of their page.
const ITEMS_AHEAD: usize = 64;

/// The items of a source, in portions. The writer cuts those into the pages of its requests.
#[derive(Default)]
pub struct Pages {
    ready: VecDeque<Items>,
    /// The thread that reads further portions, until the input ends.
    reader: Option<mpsc::Receiver<Result<Option<Items>, String>>>,
    /// The items so far, if repeated ones are marked.
    repetitions: Option<Repetitions>,
}

pub(super) type ItemIterator = Box<dyn Iterator<Item = Result<Item, String>> + Send>;

/// Returns an upper bound of an item's encoded size, once its file is filled in.
pub(super) fn encoded_size(item: &Item) -> usize {
    let file = if item.file.is_some() { INLINE_BYTES_MAX + 8 } else { 0 };
    item.values.iter().map(|value| value.len() + 3).sum::<usize>() + 4 + file
}

impl Pages {
    pub(super) fn in_memory(portions: impl Into<VecDeque<Items>>) -> Self {
        Self { ready: portions.into(), ..Self::default() }
    }

    pub(super) fn of(items: ItemIterator) -> Result<Self, BatchError> {
        Self::split(items.map(Some))
    }

    /// Like [`of`](Self::of), but also ends a page after each [`FLUSH_INTERVAL`].
    pub(super) fn streamed(items: ItemIterator) -> Result<Self, BatchError> {
        let (sender, receiver) = sync_channel(ITEMS_AHEAD);
        let read = move || items.map(Some).chain([None]).all(|item| sender.send(item).is_ok());
        std::thread::Builder::new().spawn(read).map_err(storage_error)?;
        let mut flushed = Instant::now();
        Self::split(std::iter::from_fn(move || {
            let left = FLUSH_INTERVAL.checked_sub(Instant::now() - flushed);
            match left.map(|left| receiver.recv_timeout(left)) {
                Some(Ok(item)) => item.map(Some),
                Some(Err(RecvTimeoutError::Disconnected)) => Some(Some(Err("cannot read the items".into()))),
                Some(Err(RecvTimeoutError::Timeout)) | None => {
                    flushed = Instant::now();
                    Some(None)
                }
            }
        }))
    }

    /// Fills pages with items. `None` ends a page early.
    fn split(
        items: impl Iterator<Item = Option<Result<Item, String>>> + Send + 'static,
    ) -> Result<Self, BatchError> {
        let mut items = items.fuse().peekable();
        Self::spawn(std::iter::from_fn(move || {
            let mut page = Vec::new();
            let mut bytes = 8;
            while let Some(item) = items.next_if(|item| {
                bytes += item.iter().flatten().map(encoded_size).sum::<usize>();
                bytes <= PAGE_BYTES_MAX
            }) {
                match item {
                    Some(Ok(item)) => page.push(item),
                    Some(Err(error)) => return Some(Err(error)),
                    None if page.is_empty() => {}
                    None => break,
                }
            }
            (!page.is_empty()).then_some(Ok(Items::List(page)))
        }))
    }

    /// Reads on a thread, because a slow pipe must block neither the connection nor Ctrl-C.
    fn spawn(
        pages: impl Iterator<Item = Result<Items, String>> + Send + 'static,
    ) -> Result<Self, BatchError> {
        let (sender, receiver) = mpsc::channel(PAGES_AHEAD);
        std::thread::Builder::new()
            .spawn(move || {
                for page in pages.map(|page| page.map(Some)).chain([Ok(None)]) {
                    let is_error = page.is_err();
                    if sender.blocking_send(page).is_err() || is_error {
                        return;
                    }
                }
            })
            .map_err(storage_error)?;
        Ok(Self { reader: Some(receiver), ..Self::default() })
    }

    /// Makes each item that has not been consumed carry the number of equal items before it.
    pub(super) fn mark_repetitions(&mut self) {
        self.repetitions = Some(Repetitions::default());
        for portion in std::mem::take(&mut self.ready) {
            self.push(portion);
        }
    }

    fn push(&mut self, mut portion: Items) {
        if let (Some(repetitions), Items::List(items)) = (&mut self.repetitions, &mut portion) {
            items.iter_mut().for_each(|item| repetitions.mark(item));
        }
        self.ready.push_back(portion);
    }

    /// Waits for the first items of a pipe, and briefly for its end. If the pipe is still open then, only the items so far
    /// stay here, and the rest is returned.
    pub(super) async fn split_off_stream(&mut self) -> Result<Option<Self>, BatchError> {
        let mut start = Vec::from_iter(self.next().await?);
        let deadline = Instant::now() + FLUSH_INTERVAL;
        while Instant::now() < deadline
            && let Ok(portion) = timeout_at(deadline, self.next()).await
            && let Some(portion) = portion?
        {
            start.push(portion);
        }

        let rest = std::mem::replace(self, Self::in_memory(start));
        Ok(rest.reader.is_some().then_some(rest))
    }

    pub async fn next(&mut self) -> Result<Option<Items>, BatchError> {
        self.peek().await?;
        Ok(self.ready.pop_front())
    }

    /// Returns the next portion without consuming it.
    pub(super) async fn peek(&mut self) -> Result<Option<&Items>, BatchError> {
        if self.ready.is_empty()
            && let Some(reader) = &mut self.reader
        {
            match reader
                .recv()
                .await
                .ok_or_else(|| storage_error("cannot read the items"))?
                .map_err(invalid)?
            {
                Some(items) => self.push(items),
                None => self.reader = None,
            }
        }
        Ok(self.ready.front())
    }

    /// Returns the next item without consuming it.
    pub(super) async fn peek_first(&mut self) -> Result<Option<Item>, BatchError> {
        Ok(self.peek().await?.and_then(|page| page.get(0)))
    }

    pub fn into_stream(self) -> impl Stream<Item = Result<Items, BatchError>> {
        stream::try_unfold(self, async |mut pages| Ok(pages.next().await?.map(|page| (page, pages))))
    }
}
