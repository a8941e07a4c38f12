//! The keys and values of batches in the cluster state.
//!
//! | key | value |
//! |---|---|
//! | `batch/ID` | the [`Root`] |
//! | `batch/ID\0s` | the [`Settings`], which operators change |
//! | `batch/ID\0p` | the [`Recorded`] progress, which the scheduler changes |
//! | `batch/ID\0i INDEX` | an [`ItemPage`], under the index of its last item |
//! | `batch/ID\0a KEY` | the first index and the hash of the items that were added with this idempotency key |
//! | `batch/ID\0r NUMBER` | a [`ResultPage`] |
//! | `batch/ID\0m` | the [`Archive`] of merged and expired pages |
//! | `batch/ID\0f` | the items that a step was [`Fed`] from its `each` step, or from a bucket |
//! | `batch/ID\0u` | the [`Publication`] of a batch whose files are in place or in S3 |
//! | `batch/ID\0d` | the number of its pages of results that have been delivered there |
//! | `batch/ID\0o` | the name of a later batch that has delivered its results to the same place |
//! | `batch/ID\0c` | the scheduler's checkpoint, and the first page that it does not cover |
//! | `batch/ID\0l` | present if a merge has dropped items, and its conflict was dismissed |
//! | `batch/ID\0x INDEX` | the last attempt of an item that a cancellation has stopped |
//! | `claim/batch/ID` | the name of the scheduler's node. The revision is its epoch |
//! | `batch-name/NAME` | the ID of the batch or pipeline that last took the name |
//!
//! A batch is one object, so a merge moves it whole. Its root never changes, so a restore, which replaces only the root
//! of an existing batch, leaves it consistent. The name index only orders concurrent submissions: lists come from the
//! roots, because a merge or restore can leave an index entry without a batch, or two batches with one name.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::extensions::Extension;
use phalanx_base::fields::{self, Extensible, FieldError, Fields};
use phalanx_consensus::internal::View;
use phalanx_consensus::{StateEntry, StateError};
use phalanx_jobs::items::{BatchId, ChunkHash, Content};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::overrides::{Overrides, current_spec};
use crate::model::Spec;
use crate::model::entry::{Entry, Gate, Halt, Header, Phase, Progress, Publication, Retried};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::reruns::Reruns;
use crate::model::retention::Expired;
use crate::model::s3::S3Files;

/// The first byte of every value and page.
const FORMAT: u8 = 1;

pub(super) const BATCHES: &str = "batch/";
pub(super) const SETTINGS: char = 's';
pub(super) const PROGRESS: char = 'p';
pub(super) const ITEMS: char = 'i';
pub(super) const ADDED: char = 'a';
pub(super) const RESULTS: char = 'r';
pub(super) const CHECKPOINT: char = 'c';
pub(super) const ARCHIVE: char = 'm';
pub(super) const FED: char = 'f';
pub(super) const PUBLICATION: char = 'u';
pub(super) const DELIVERED: char = 'd';
pub(super) const OVERTAKEN: char = 'o';
pub(super) const LOST: char = 'l';
pub(super) const STOPPED: char = 'x';

/// The most bytes that a key and the envelope of its page count for toward the quota.
pub(super) const KEY_BYTES: u64 = 96;

/// The same for an idempotency key with its hash.
pub(super) const ADDITION_BYTES: u64 = 32 + KEY_BYTES;

pub(super) fn root_key(id: BatchId) -> String {
    format!("{BATCHES}{id}")
}

pub(super) fn child_key(id: BatchId, kind: char) -> String {
    format!("{BATCHES}{id}\0{kind}")
}

pub(super) fn numbered_key(id: BatchId, kind: char, number: u64) -> String {
    format!("{BATCHES}{id}\0{kind}{number:016x}")
}

pub(super) fn claim_key(id: BatchId) -> String {
    format!("claim/{BATCHES}{id}")
}

pub(super) fn name_key(name: &str) -> String {
    format!("batch-name/{name}")
}

/// Returns the batch to which a key under `batch/` or `claim/batch/` belongs, and whether the key is `batch/ID`
/// itself, which stores the [`Root`].
pub(super) fn batch_of(key: &str) -> Option<(BatchId, bool)> {
    let claimed = key.strip_prefix("claim/");
    let (id, rest) = claimed.unwrap_or(key).strip_prefix(BATCHES)?.split_at_checked(16)?;
    Some((BatchId(u64::from_str_radix(id, 16).ok()?), claimed.is_none() && rest.is_empty()))
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    fields::encode(&(FORMAT, value)).expect("numbers, strings and bytes always encode").into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BatchError> {
    match fields::format_of(bytes) {
        Some(FORMAT) => match fields::decode::<(u8, T)>(bytes) {
            Ok((_, value)) => Ok(value),
            Err(error @ FieldError::Unknown(_)) => Err(BatchError::new(
                BatchErrorKind::Storage,
                format!("cannot read the batch: {error}; upgrade this node"),
            )),
            Err(_) => Err(damaged()),
        },
        Some(format) if format > FORMAT => Err(BatchError::new(
            BatchErrorKind::Storage,
            format!("the batch is stored in format {format}, which a later version wrote; upgrade this node"),
        )),
        _ => Err(damaged()),
    }
}

/// Returns the value and the revision of a key that is absent at first.
fn optional<T: DeserializeOwned + Default>(
    entry: Option<StateEntry>,
) -> Result<(T, Option<u64>), BatchError> {
    entry.map_or_else(|| Ok(Default::default()), |entry| Ok((decode(&entry.value)?, Some(entry.revision))))
}

pub(super) fn damaged() -> BatchError {
    BatchError::new(BatchErrorKind::Storage, "a stored record of the batch is missing or damaged")
}

/// The part of a batch that never changes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Root {
    pub(super) spec: Spec,
    pub(super) owner: String,
    pub(super) key: [u8; 32],
    pub(super) created_ms: u64,
    pub(super) template: Option<BatchId>,
}

impl Root {
    /// Returns whether a publisher lists the batch's inputs, or saves its files.
    fn is_published(&self) -> bool {
        self.spec.has_destination() || self.spec.has::<S3Files>()
    }
}

/// The part of a batch that operators change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) phase: Phase,
    pub(super) is_open: bool,
    pub(super) items: u64,
    pub(super) round: u32,
    pub(super) changed_ms: u64,
    /// The space that the root and the items take in the cluster state.
    pub(super) bytes: u64,
    pub(super) gate: Gate,
    /// The size and the root chunk of the list of the `after` steps' files.
    pub(super) inputs: Option<(u64, ChunkHash)>,
}

/// The marker of an abandoned submission. Version 0.1.13 ignores it, and deletes the submission after an hour.
#[derive(Serialize, Deserialize)]
pub(super) struct Abandoned;

impl Extension for Abandoned {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Settings {
    const KIND: u8 = 3;
    const TAGS: &'static [u16] = &[Retried::TAG, Abandoned::TAG, Overrides::TAG, Reruns::TAG];
}

impl Settings {
    /// Returns the settings of an empty submission.
    pub(super) fn new(root: &Root) -> Self {
        let has_after = root.spec.step.as_ref().is_some_and(|step| !step.after.is_empty());
        let is_waiting = has_after || root.spec.starts_after_listing();
        Self {
            phase: Phase::Submitting,
            is_open: false,
            items: 0,
            round: 0,
            changed_ms: root.created_ms,
            bytes: 0,
            gate: Gate { is_waiting, halt: None },
            inputs: None,
        }
    }

    /// Starts the batch. Of a pipeline's steps, only those that depend on no other can be queues.
    pub(super) fn started(self, spec: &Spec, is_queue: bool) -> Self {
        Self { phase: Phase::Active, is_open: spec.is_fed() || (is_queue && !self.gate.is_waiting), ..self }
    }

    pub(super) fn with_halt(self, halt: Option<Halt>) -> Self {
        Self { gate: Gate { halt, ..self.gate }, ..self }
    }
}

/// The items that an `each` step has received. They are apart from the [`Settings`], so that a busy pipeline does not
/// fail the conditions of an operator's change.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Fed {
    /// The number of upstream pages of results that have become items, or 1 once a bucket is listed.
    pub(super) cursor: u64,
    pub(super) items: u64,
    /// The space that the items take in the cluster state.
    pub(super) bytes: u64,
}

/// The part of a batch that its scheduler changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Recorded {
    pub(super) progress: Progress,
    /// The space that the results take in the cluster state.
    pub(super) bytes: u64,
    /// The space that the checkpoint takes there.
    pub(super) checkpoint_bytes: u64,
}

/// Consecutive items.
#[derive(Serialize, Deserialize)]
pub(super) struct ItemPage {
    pub(super) first: u64,
    pub(super) items: Content,
}

/// Recorded attempts, with a summary by which a reader can skip them.
#[derive(Serialize, Deserialize)]
pub(super) struct ResultPage {
    /// The least and the greatest index.
    pub(super) indexes: (u64, u64),
    pub(super) has_failures: bool,
    pub(super) results: Content,
}

/// A page at level 0. At a higher level, the content is a list of consecutive nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) level: u8,
    pub(super) positions: Range<u64>,
    /// The least and the greatest index.
    pub(super) indexes: (u64, u64),
    pub(super) has_failures: bool,
    pub(super) content: Content,
}

/// The record of a batch's merged and expired pages. The arrays are for the results and the items.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Archive {
    pub(super) roots: [Vec<Node>; 2],
    /// The positions below which pages are deleted.
    pub(super) floors: [u64; 2],
    /// The space of the deleted keys, which the batch's other records still count.
    pub(super) freed_bytes: u64,
    pub(super) expired: Expired,
    /// A checkpoint that covers exactly the expired pages.
    pub(super) checkpoint: Option<Content>,
    /// The time that has been counted toward the retention.
    pub(super) clock_ms: u64,
    /// Earlier values of the clock, each with the number of pages of results at that time.
    pub(super) marks: Vec<(u64, u64)>,
    /// Whether the files of a temporary step are deleted.
    pub(super) is_swept: bool,
}

impl Archive {
    /// Returns the positions below which pages have expired.
    pub(super) fn starts(&self) -> [u64; 2] {
        [self.expired.pages, self.expired.items]
    }
}

/// The progress of a publisher. Version 0.1.15 ignores these keys, and delivers all results again.
#[derive(Debug, Clone, Default)]
pub(crate) struct Delivery {
    pub(crate) delivered: Delivered,
    pub(super) revision: Option<u64>,
    pub(super) overtaken_by: Option<String>,
}

/// The results whose files have been saved, and are durable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivered {
    /// The number of pages of results.
    pub(crate) pages: u64,
    /// The exceptions: the items on those pages that have a file which could not be saved.
    pub(crate) unsaved: std::collections::BTreeSet<u64>,
}

impl Delivery {
    fn read(view: &View, id: BatchId) -> Result<Result<Self, BatchError>, StateError> {
        let record = optional(view.entry(&child_key(id, DELIVERED))?);
        let overtaken_by =
            view.entry(&child_key(id, OVERTAKEN))?.map(|entry| decode(&entry.value)).transpose();
        Ok(record
            .and_then(|(delivered, revision)| Ok(Self { delivered, revision, overtaken_by: overtaken_by? })))
    }
}

/// A batch in the local replica, with the revisions on which changes are conditional.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) entry: Entry,
    pub(super) root: Arc<Root>,
    pub(super) settings: Settings,
    /// The added fields of the settings. They are apart, so that `Settings` is `Copy`.
    pub(super) settings_fields: Fields<Settings>,
    pub(super) settings_revision: u64,
    pub(super) recorded: Recorded,
    pub(super) progress_revision: u64,
    pub(super) fed: Fed,
    pub(super) fed_revision: Option<u64>,
    pub(super) archive: Archive,
    pub(super) archive_revision: Option<u64>,
    pub(super) publication_revision: Option<u64>,
    pub(crate) delivery: Delivery,
}

impl Stored {
    /// Reads a batch. `known` is an earlier version with the same root. The inner error concerns only this batch.
    pub(super) fn read(
        view: &View,
        id: BatchId,
        known: Option<&Self>,
    ) -> Result<Option<Result<Self, BatchError>>, StateError> {
        let root = match known {
            Some(known) => Ok(known.root.clone()),
            None => match view.entry(&root_key(id))? {
                Some(root) => decode(&root.value).map(Arc::new),
                None => return Ok(None),
            },
        };
        let [settings, progress] = [SETTINGS, PROGRESS].map(|kind| view.entry(&child_key(id, kind)));
        let is_fed = root.as_ref().is_ok_and(|root: &Arc<Root>| root.spec.receives_items());
        let fed = if is_fed { view.entry(&child_key(id, FED))? } else { None };
        let is_published = root.as_ref().is_ok_and(|root| root.is_published());
        let publication = if is_published { view.entry(&child_key(id, PUBLICATION))? } else { None };
        let delivery = if is_published { Delivery::read(view, id)? } else { Ok(Delivery::default()) };
        let claim = view.entry(&claim_key(id))?;
        let entries = [settings?, progress?, claim, fed, view.entry(&child_key(id, ARCHIVE))?, publication];
        // A removal after the changes that were reported has deleted the root too.
        if known.is_some() && entries[0].is_none() {
            return Self::read(view, id, None);
        }
        Ok(Some(root.and_then(|root| Self::decode(root, entries, delivery?, known))))
    }

    fn decode(
        root: Arc<Root>,
        entries: [Option<StateEntry>; 6],
        delivery: Delivery,
        known: Option<&Self>,
    ) -> Result<Self, BatchError> {
        let [Some(settings), Some(progress), claim, fed, archive, publication] = entries else {
            return Err(damaged());
        };
        let (settings_revision, progress_revision) = (settings.revision, progress.revision);
        let (settings, settings_fields): (Settings, Fields<Settings>) = decode(&settings.value)?;
        let recorded: Recorded = decode(&progress.value)?;
        let claim = claim.map(|claim| decode::<NodeId>(&claim.value).map(|node| (claim.revision, node)));
        let ((fed, fed_revision), (archive, archive_revision)) =
            (optional::<Fed>(fed)?, optional::<Archive>(archive)?);
        let (publication, publication_revision) = optional::<Publication>(publication)?;
        let header = match known {
            Some(known)
                if known.settings == settings
                    && known.settings_fields == settings_fields
                    && (known.fed.items, known.archive.expired) == (fed.items, archive.expired) =>
            {
                known.entry.header.clone()
            }
            _ => {
                let Settings { phase, is_open, items, round, .. } = settings;
                let (owner, Root { key, created_ms, .. }) = (root.owner.clone(), &*root);
                let mut spec = current_spec(&root.spec, &settings_fields).map_err(|_| damaged())?;
                if let Some(step) = &mut spec.step {
                    step.inputs = settings.inputs.map(|(len, hash)| Content::Stored { len, hash });
                }
                let reruns: Reruns = settings_fields.get().map_err(|_| damaged())?.unwrap_or_default();
                Arc::new(Header {
                    spec,
                    owner,
                    key: *key,
                    created_ms: *created_ms,
                    phase,
                    is_open,
                    items: items + fed.items,
                    expired: archive.expired,
                    retried: settings_fields
                        .get::<Retried>()
                        .map_err(|_| damaged())?
                        .filter(|it| it.is_current(round) || reruns.has_begun(round)),
                    reruns,
                    round,
                })
            }
        };
        let entry = Entry {
            header,
            progress: recorded.progress.clone(),
            claim: claim.transpose()?,
            gate: settings.gate,
            cursor: fed.cursor,
            template: root.template,
            has_lost_items: false,
            publication: root.is_published().then(|| Arc::new(publication)),
        };
        Ok(Self {
            entry,
            root,
            settings,
            settings_fields,
            settings_revision,
            recorded,
            progress_revision,
            fed,
            fed_revision,
            archive,
            archive_revision,
            publication_revision,
            delivery,
        })
    }

    /// Returns the space that the batch takes in the cluster state.
    pub(super) fn bytes(&self) -> u64 {
        (self.settings.bytes + self.fed.bytes + self.recorded.bytes + self.recorded.checkpoint_bytes)
            .saturating_sub(self.archive.freed_bytes)
    }

    /// Returns the time of the last change, result or publication, in Unix milliseconds.
    pub(crate) fn changed_ms(&self) -> u64 {
        let saved_ms = self.entry.publication.as_ref().map_or(0, |it| it.saved_ms);
        self.settings.changed_ms.max(self.entry.progress.updated_ms).max(saved_ms)
    }
}
