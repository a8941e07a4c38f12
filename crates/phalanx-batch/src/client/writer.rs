//! Creates batches, and adds items to them in pages that each fit into one request.
//!
//! Each page has a key, so repeating its request has no effect. With the caller's own idempotency key, the pages depend
//! only on the items, and not on the portions in which the input arrives.

use std::mem::take;

use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use phalanx_jobs::items::{BatchId, Item};

use super::{Batches, unexpected};
use crate::compat::{Estimate, ItemFiles, command_page_key};
use crate::model::backend::{Change, Request, Response, Start};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::{Items, PAGE_BYTES_MAX, Spec, encoded_len};

/// The number of items in a full page. Tiny items take far more memory when decoded than when encoded.
pub(super) const PAGE_ITEMS_MAX: usize = 8_192;

/// The same for items with files, whose chunks the control node looks up.
const PAGE_FILES_MAX: usize = 2_048;

/// The most bytes that the encoding of a page has in addition to its items.
const PAGE_OVERHEAD: usize = 8;

/// The way in which items are added.
#[derive(Debug, Clone, Copy)]
pub enum Addition<'a> {
    /// The batch has not started, so pages wait until they are full.
    Submission,
    /// Each portion of the input is sent at once, because the next one may take long.
    Stream,
    /// The tasks of a job class are added once for this idempotency key.
    Tasks(&'a str),
    /// The items of a command are added once for this idempotency key.
    Commands(&'a str, ItemFiles),
}

/// A rule for where pages end.
#[derive(Clone, Copy)]
enum Cut {
    /// Pages are as full as possible. The stored keys of tasks depend on this rule.
    Full,
    Released(Estimate, ItemFiles),
}

impl Cut {
    fn first_pages(self, items: &[Item]) -> Vec<&[Item]> {
        if let Self::Released(estimate, files) = self {
            return estimate.first_pages(items, files);
        }

        let mut bytes = PAGE_OVERHEAD;
        let overflow = items.iter().enumerate().position(|(count, item)| {
            bytes += encoded_len(item);
            bytes > PAGE_BYTES_MAX
                || count >= if item.file.is_some() { PAGE_FILES_MAX } else { PAGE_ITEMS_MAX }
        });
        vec![&items[..overflow.map_or(items.len(), |at| at.max(1))]]
    }

    /// Returns whether further items could change the first pages of `items`.
    fn takes_all(self, items: &[Item]) -> bool {
        self.first_pages(items).iter().map(|page| page.len()).sum::<usize>() == items.len()
    }
}

/// The pages of one call of [`Writer::add`].
struct Sequence<'a> {
    id: BatchId,
    addition: Addition<'a>,
    random_key: u128,
    /// The rules by which an earlier call with the same key may have cut its pages. The first one is used for new pages.
    cuts: Vec<Cut>,
    /// The number of the next page.
    page: u64,
}

impl Sequence<'_> {
    fn next_key(&mut self) -> u128 {
        let page = self.page;
        self.page += 1;
        match self.addition {
            Addition::Submission | Addition::Stream => self.random_key.wrapping_add(page.into()),
            Addition::Commands(key, _) => command_page_key(key, page),
            Addition::Tasks(key) => {
                let mut keys = blake3::Hasher::new().update(key.as_bytes()).finalize_xof();
                let mut bytes = [0; 16];
                keys.set_position(16 * page);
                keys.fill(&mut bytes);
                u128::from_le_bytes(bytes)
            }
        }
    }
}

/// The most that a writer's requests may have done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Absent,
    Created,
    Started,
}

/// The items that the cluster has acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Written {
    /// The number of items.
    pub items: u64,
    /// The number of those that an earlier request with the same key had added.
    pub repeated: u64,
    /// The index of the first added item.
    pub first: Option<u64>,
}

/// The writer of one batch or pipeline.
///
/// To submit one, call [`create`](Self::create) and [`add`](Self::add) for each step, and then [`finish`](Self::finish).
pub struct Writer<'a> {
    batches: Batches,
    group: BatchId,
    /// The start that has yet to be sent.
    start: Option<Start>,
    stage: Stage,
    /// The input that `create` has read, and not sent.
    unsent: Vec<Items>,
    written: Written,
    on_progress: Box<dyn Fn(u64) + Send + Sync + 'a>,
}

phalanx_base::opaque_debug!(Writer<'a>);

impl<'a> Writer<'a> {
    /// Creates the writer of the batch or pipeline `group`. Without `start`, a new batch stays incomplete.
    #[must_use]
    pub fn new(batches: &Batches, group: BatchId, start: Option<Start>) -> Self {
        Self {
            batches: batches.clone(),
            group,
            start,
            stage: Stage::Absent,
            unsent: Vec::new(),
            written: Written::default(),
            on_progress: Box::new(|_| ()),
        }
    }

    /// Reports the number of acknowledged items after each page.
    #[must_use]
    pub fn on_progress(self, report: impl Fn(u64) + Send + Sync + 'a) -> Self {
        Self { on_progress: Box::new(report), ..self }
    }

    /// Returns the counts so far, also after an error.
    #[must_use]
    pub fn written(&self) -> Written {
        self.written
    }

    /// Returns whether this writer may have created the batch, or a step of the pipeline.
    #[must_use]
    pub fn may_have_created(&self) -> bool {
        self.stage != Stage::Absent
    }

    /// Creates a batch or step that needs no chunks, and returns the warnings. If all of `input` fits into one page, a single
    /// request also adds that and starts the batch. In any case, pass the rest of the fused `input` to [`add`](Self::add).
    ///
    /// # Errors
    /// Fails if the input does, or if the cluster refuses the batch.
    pub async fn create(
        &mut self,
        id: BatchId,
        spec: Spec,
        input: &mut (impl Stream<Item = Result<Items, BatchError>> + Unpin),
    ) -> Result<Vec<String>, BatchError> {
        let first = input.try_next().await?.unwrap_or(Items::List(Vec::new()));
        let second = input.try_next().await?;
        if second.is_some() || matches!(&first, Items::List(items) if !Cut::Full.takes_all(items)) {
            self.unsent = [first].into_iter().chain(second).collect();
            return self.create_empty(id, spec).await;
        }

        // The steps of a pipeline start together.
        let start = if id == self.group { self.start.take() } else { None };
        self.send_creation(id, spec, first, start).await
    }

    /// Creates a batch or step without items, so that its chunks can be stored first. Returns the warnings.
    ///
    /// # Errors
    /// Fails if the cluster refuses the batch.
    pub async fn create_empty(&mut self, id: BatchId, spec: Spec) -> Result<Vec<String>, BatchError> {
        self.send_creation(id, spec, Items::List(Vec::new()), None).await
    }

    async fn send_creation(
        &mut self,
        id: BatchId,
        spec: Spec,
        items: Items,
        start: Option<Start>,
    ) -> Result<Vec<String>, BatchError> {
        let count = items.count();
        let stage = if start.is_some() { Stage::Started } else { Stage::Created };
        let Response::Warnings(warnings) =
            self.send(Request::Create { id, spec: Box::new(spec), items, start }, stage).await?
        else {
            return Err(unexpected());
        };

        self.written.items = self.written.items.saturating_add(count);
        Ok(warnings)
    }

    /// Adds items whose files are stored. The input is either one range, or lists of any length.
    ///
    /// # Errors
    /// Fails if the input does, the batch takes no items, or the key was used for other items.
    pub async fn add(
        &mut self,
        id: BatchId,
        input: impl Stream<Item = Result<Items, BatchError>> + Unpin,
        addition: Addition<'_>,
    ) -> Result<(), BatchError> {
        let cuts = match addition {
            Addition::Commands(_, files) => {
                vec![Cut::Released(Estimate::Cli, files), Cut::Released(Estimate::Http, files)]
            }
            _ => vec![Cut::Full],
        };
        let mut sequence =
            Sequence { id, addition, random_key: self.batches.entropy.bits128(), cuts, page: 0 };

        let mut input = stream::iter(take(&mut self.unsent)).map(Ok).chain(input);
        let mut buffer = Vec::new();
        while let Some(portion) = input.try_next().await? {
            let Items::List(items) = portion else {
                return self.add_page(id, sequence.next_key(), portion, true).await.map(drop);
            };
            buffer.extend(items);
            self.flush(&mut sequence, &mut buffer, matches!(addition, Addition::Stream)).await?;
        }
        self.flush(&mut sequence, &mut buffer, true).await?;

        // Without any task, the call must still notice a closed queue or a used key.
        if sequence.page == 0 && matches!(addition, Addition::Tasks(_)) {
            self.add_page(id, sequence.next_key(), Items::List(Vec::new()), true).await?;
        }
        Ok(())
    }

    /// Sends the complete pages of `buffer`, and also the rest if the input ends there.
    async fn flush(
        &mut self,
        sequence: &mut Sequence<'_>,
        buffer: &mut Vec<Item>,
        is_end: bool,
    ) -> Result<(), BatchError> {
        let mut sent = 0;
        while sent < buffer.len() {
            let rest = &buffer[sent..];
            if !is_end && sequence.cuts.iter().any(|cut| cut.takes_all(rest)) {
                break;
            }
            sent += self.add_by_any_cut(sequence, rest).await?;
        }
        buffer.drain(..sent);
        Ok(())
    }

    /// Adds the first pages of `items`, and returns the number of their items.
    ///
    /// A conflict shows that a page's key is taken, and therefore the keys before it too. Trying another cut with the same
    /// keys cannot add an item twice.
    async fn add_by_any_cut(
        &mut self,
        sequence: &mut Sequence<'_>,
        items: &[Item],
    ) -> Result<usize, BatchError> {
        let first_page = sequence.page;
        let written = self.written;
        for _ in 1..sequence.cuts.len() {
            match self.add_by_first_cut(sequence, items).await {
                Err(error) if error.kind() == BatchErrorKind::Conflict => sequence.cuts.rotate_left(1),
                outcome => return outcome,
            }
            sequence.page = first_page;
            self.written = written;
        }
        self.add_by_first_cut(sequence, items).await
    }

    async fn add_by_first_cut(
        &mut self,
        sequence: &mut Sequence<'_>,
        items: &[Item],
    ) -> Result<usize, BatchError> {
        let mut count = 0;
        for page in sequence.cuts[0].first_pages(items) {
            count += page.len();
            self.add_page(sequence.id, sequence.next_key(), Items::List(page.to_vec()), count == items.len())
                .await?;
        }
        Ok(count)
    }

    /// Adds one page under `key`, and returns the index of its first item.
    ///
    /// # Errors
    /// Fails like [`add`](Self::add), and if the page is too large.
    pub async fn add_page(
        &mut self,
        id: BatchId,
        key: u128,
        items: Items,
        is_last: bool,
    ) -> Result<u64, BatchError> {
        let count = items.count();
        let Response::Added { first, is_repeated } =
            self.send(Request::Add { id, key, items, is_last }, self.stage).await?
        else {
            return Err(unexpected());
        };

        self.written.first.get_or_insert(first);
        self.written.items = self.written.items.saturating_add(count);
        if is_repeated {
            self.written.repeated = self.written.repeated.saturating_add(count);
        }
        (self.on_progress)(self.written.items);
        Ok(first)
    }

    /// Returns whether the queue is open, and the idempotency key has not added any commands to it. Changes nothing.
    ///
    /// # Errors
    /// Fails if the queue is unreachable, or the caller may not add to it.
    pub async fn accepts_as_new(&self, key: &str) -> Result<bool, BatchError> {
        // An empty page is never stored, and conflicts with any stored one.
        let items = Items::List(Vec::new());
        match self
            .batches
            .call(Request::Add { id: self.group, key: command_page_key(key, 0), items, is_last: false })
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == BatchErrorKind::Conflict => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Starts the batch or pipeline, if that is wanted and has not happened yet.
    ///
    /// # Errors
    /// Fails if the submission was replaced or has expired, or an outage lasts too long.
    pub async fn finish(&mut self) -> Result<(), BatchError> {
        if let Some(start) = self.start.take() {
            self.send(Request::Change(self.group, Change::Start(start)), Stage::Started).await?;
        }
        Ok(())
    }

    /// Removes a failed submission, unless it may be complete and running. If that fails too, the submission expires.
    pub async fn discard(&self) {
        if self.stage == Stage::Created {
            self.batches.withdraw(self.group).await;
        }
    }

    /// Sends a request that leads to `stage`, unless it is certainly refused.
    async fn send(&mut self, request: Request, stage: Stage) -> Result<Response, BatchError> {
        let before = std::mem::replace(&mut self.stage, stage);
        let response = self.batches.call(request).await;
        match &response {
            // From now on, giving up would waste what has been sent.
            Ok(_) => self.batches = self.batches.persistent(),
            Err(error) if error.kind() != BatchErrorKind::Unavailable => self.stage = before,
            Err(_) => {}
        }
        response
    }
}
