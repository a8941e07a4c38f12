//! The settings and totals that batches have gained since 0.1.13, which are stored as added fields.
//!
//! A new setting of a batch needs these changes:
//!
//! 1. Here, declare its type and list its tag. A setting that affects results or refers to chunks is critical, and belongs
//!    in [`Spec::features`]. Any other must be dropped in [`Spec::for_cache_key`]. The other crates see every public type of
//!    this file.
//! 2. Read it where it takes effect, such as in the scheduler or the runner. No message needs to change for that.
//! 3. In `form/keys.rs` of `phalanx-commands`, add the key that batch files, the HTTP API and `CommandBatchBuilder` share.
//! 4. In `command/batch/flags.rs` of `phalanx-cli`, add the flag.
//! 5. If it also applies to the tasks of a Rust job class, add a method in `client/builder.rs`.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::extensions::Extension;
use phalanx_base::fields::{Extensible, FieldError};
use phalanx_base::release::{Feature, Release};
use phalanx_base::{NodeId, Resources};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::{Command, Inheritance, ItemWarning, Uploads, ValueNames};
use serde::{Deserialize, Serialize};

use crate::compat::ignore;
use crate::model::feature;
use crate::model::flow::{Joined, Layout, ReadsTick, SourceOrder, Temporary, Tick};
use crate::model::in_place::{DirectoryReport, InPlace, InputDirectory, ListedInput};
use crate::model::retention::Retention;
use crate::model::revision::{RetryPolicy, Revision};
use crate::model::s3::{S3Files, S3Input, S3Url};
use crate::model::{Activity, EXAMPLES_MAX, Spec, Totals};
use crate::reuse::{CacheSalt, CachedCount, DryRun, ItemKeys, Refresh, RefreshId, WorkIdentity};

/// Makes an attempt fail if it has a warning.
#[derive(Debug, Serialize, Deserialize)]
pub struct Strict;

/// Makes a worker kill its items before `lost-after` expires, so that two attempts of an item never overlap.
#[derive(Debug, Serialize, Deserialize)]
pub struct KillWhenLost;

impl Extension for KillWhenLost {
    const TAG: u16 = 22;
    const IS_CRITICAL: bool = true;
}

/// Makes a client save every step that is not temporary, and record the saved files in the output directory.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TrackedOutput {
    /// The hash by which a rerun recognizes the batch's earlier results. Without it, no earlier result is obsolete.
    pub identity: Option<[u8; 16]>,
}

impl Extension for TrackedOutput {
    const TAG: u16 = 28;
    const IS_CRITICAL: bool = false;
}

/// Keeps everything but the results out of the output directory, in its *side directory*.
#[derive(Debug, Serialize, Deserialize)]
pub struct SideDirectory {
    /// The canonical path that the submitter of an in-place batch has chosen. A client that downloads files chooses its own.
    pub path: Option<Bytes>,
}

impl Extension for SideDirectory {
    const TAG: u16 = 36;
    const IS_CRITICAL: bool = false;
}

/// The hashes by which a repeated command recognizes the batch that has its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The hash of the batch file's path, or else of the command's directory and its source of items.
    pub source: [u8; 16],
    /// The hash of the definition, the items, and the versions of their files.
    pub work: [u8; 16],
}

impl Extension for Provenance {
    const TAG: u16 = 38;
    const IS_CRITICAL: bool = false;
}

/// The patterns of the paths that the uploads omit, for a client that replaces them later.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UploadExclusions(pub Vec<String>);

impl Extension for UploadExclusions {
    const TAG: u16 = 29;
    const IS_CRITICAL: bool = false;
}

/// Lets a queue or a schedule wait for its class, so that an application can be deployed before its workers.
#[derive(Serialize, Deserialize)]
pub(crate) struct AwaitsClass;

impl Extension for AwaitsClass {
    const TAG: u16 = 32;
    const IS_CRITICAL: bool = false;
}

/// Whether every end of the batch gives a notice, or only the failure of a retry. Without the field, each failure does.
#[derive(Debug, Serialize, Deserialize)]
pub struct Notify(pub bool);

impl Extension for Notify {
    const TAG: u16 = 33;
    const IS_CRITICAL: bool = false;
}

/// The batch file that defines the batch. A step has its own table, and the first one also the top of the file.
#[derive(Debug, Serialize, Deserialize)]
pub struct DefinitionText(pub String);

impl Extension for DefinitionText {
    const TAG: u16 = 34;
    const IS_CRITICAL: bool = false;
}

/// Limits the thread pools of an item to the cores that it needs.
#[derive(Debug, Serialize, Deserialize)]
pub struct ThreadLimit;

/// The directory, with a trailing slash, whose files the items name by their absolute paths.
#[derive(Debug, Serialize, Deserialize)]
pub struct InputRoot(pub Bytes);

/// The trees of a batch's uploads. The field is optional while the command also lists all files, for nodes of 0.1.13.
#[derive(Serialize, Deserialize)]
pub(crate) struct Trees(Uploads);

/// Marks a batch whose command does not list its uploads.
#[derive(Serialize, Deserialize)]
pub(crate) struct TreesOnly;

/// Marks a batch whose command has [requirements](phalanx_jobs::items::Command::REQUIREMENTS).
#[derive(Debug, Serialize, Deserialize)]
pub struct Requirements;

impl Extension for Requirements {
    const TAG: u16 = 17;
    const IS_CRITICAL: bool = true;
}

impl Extension for Trees {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

impl Extension for TreesOnly {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = true;
}

impl Extension for Strict {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = true;
}

impl Extension for ThreadLimit {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

impl Extension for InputRoot {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

/// Makes a leased batch sync its client's chunks, so that other batches may link to them.
#[derive(Serialize, Deserialize)]
struct SyncedChunks;

impl Extension for SyncedChunks {
    const TAG: u16 = 21;
    const IS_CRITICAL: bool = true;
}

impl Spec {
    /// Has the client's chunks synced even if the batch has a lease.
    ///
    /// # Errors
    /// Returns an error if the spec has too many fields.
    pub fn sync_chunks(&mut self) -> Result<(), crate::BatchError> {
        self.fields.set(&SyncedChunks).map_err(crate::BatchError::invalid)
    }

    pub(crate) fn has_synced_chunks(&self) -> bool {
        self.lease.is_none() || self.has::<SyncedChunks>()
    }
}

impl Extensible for Spec {
    const KIND: u8 = 2;
    const TAGS: &'static [u16] = &[
        Retention::TAG,
        Strict::TAG,
        SyncedChunks::TAG,
        KillWhenLost::TAG,
        Requirements::TAG,
        ThreadLimit::TAG,
        InputRoot::TAG,
        Trees::TAG,
        TreesOnly::TAG,
        CacheSalt::TAG,
        DryRun::TAG,
        ItemKeys::TAG,
        WorkIdentity::TAG,
        RetryPolicy::TAG,
        Revision::TAG,
        Layout::TAG,
        ReadsTick::TAG,
        Temporary::TAG,
        ValueNames::TAG,
        SourceOrder::TAG,
        Joined::TAG,
        Refresh::TAG,
        Inheritance::TAG,
        TrackedOutput::TAG,
        UploadExclusions::TAG,
        InPlace::TAG,
        Tick::TAG,
        AwaitsClass::TAG,
        Notify::TAG,
        DefinitionText::TAG,
        S3Files::TAG,
        SideDirectory::TAG,
        ListedInput::TAG,
        Provenance::TAG,
        RefreshId::TAG,
    ];
}

impl Spec {
    /// Returns the features that a worker needs to run the batch.
    pub(crate) fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        let features = [
            (self.revision() > 0, feature::AMENDMENTS),
            (self.has::<RetryPolicy>(), feature::RETRY_POLICY),
            (self.is_cached(), feature::CACHE),
            (self.has::<KillWhenLost>(), feature::KILL_WHEN_LOST),
            (self.has::<Requirements>(), feature::REQUIREMENTS),
            (self.has::<TreesOnly>(), feature::TREES),
            (self.has_edition(), feature::EDITIONS),
            (self.has::<Joined>(), feature::JOINS),
            (self.has::<Refresh>(), feature::REFRESH),
            (self.has::<InPlace>(), feature::IN_PLACE),
            (self.has::<S3Files>(), feature::S3),
            (self.has::<InPlace>() && self.has::<SideDirectory>(), feature::SIDE_DIRECTORIES),
        ];
        features.into_iter().filter_map(|(is_used, feature)| is_used.then_some(feature))
    }

    /// Returns whether the batch has the settings of an edition.
    #[must_use]
    pub fn has_edition(&self) -> bool {
        self.has::<ValueNames>() || self.has::<SourceOrder>()
    }

    /// Returns the newest feature that a control node needs to schedule the batch. A node that has it has the others too.
    pub(crate) fn newest_feature(&self) -> Option<Feature> {
        let retention = self.retention().map(|_| feature::RETENTION);
        self.features().chain(retention).min_by_key(|feature| Reverse(feature.since()))
    }

    /// Returns a feature that the batch needs, and that a worker of `release` lacks.
    pub(crate) fn missing_feature(&self, release: Release) -> Option<Feature> {
        if release >= Release::CURRENT {
            return None;
        }

        let fields = self.fields.has_critical().then_some(feature::CRITICAL_FIELDS);
        self.features().chain(fields).find(|feature| !feature.is_in(release))
    }

    /// Prepares the spec for a control node of `release`, which may be older than this client.
    ///
    /// # Errors
    /// Fails if the node lacks a feature of the batch, and so could not decode it or would ignore an option.
    pub fn adapt_to(&mut self, release: Release) -> Result<(), crate::BatchError> {
        if let Some(feature) = self.newest_feature().filter(|feature| !feature.is_in(release)) {
            let message = format!(
                "the control node has version {release}, which is too old for {feature}; upgrade all control nodes to {} \
                 or later",
                feature.since()
            );
            return Err(crate::BatchError::new(crate::BatchErrorKind::Unsupported, message));
        }

        if !feature::DEFINITIONS.is_in(release) {
            self.keep_cache_key_of_0_1_14();
        }
        Ok(())
    }

    /// Removes the optional fields that only describe a cached batch, because a scheduler of 0.1.14 includes the fields that
    /// it does not know in the cache key.
    pub(crate) fn keep_cache_key_of_0_1_14(&mut self) {
        if !self.is_cached() {
            return;
        }

        self.fields.remove::<DefinitionText>();
        self.fields.remove::<RefreshId>();
        if matches!(self.fields.get(), Ok(Some(Notify(false)))) {
            self.fields.remove::<Notify>();
        }
    }

    /// Returns the spec without the settings that do not affect a success, and without the trees of its files.
    pub(crate) fn for_cache_key(&self) -> Option<Self> {
        let mut spec = Self {
            name: String::new(),
            needs: Resources::new(),
            retries: 0,
            timeout: None,
            max_running: None,
            max_failures: None,
            priority: 0,
            lost_after: Duration::ZERO,
            lease: None,
            step: None,
            ..self.clone()
        };

        // This list is frozen. Drop a later setting with `spec.fields.remove`, which keeps the stored keys valid.
        // `Strict` is in the list because a strict batch rejects hits that have a warning.
        ignore::<Strict>(&mut spec)?;
        ignore::<KillWhenLost>(&mut spec)?;
        ignore::<ThreadLimit>(&mut spec)?;
        ignore::<Trees>(&mut spec)?;
        ignore::<TreesOnly>(&mut spec)?;
        ignore::<Temporary>(&mut spec)?;
        ignore::<Retention>(&mut spec)?;
        ignore::<RetryPolicy>(&mut spec)?;
        ignore::<Revision>(&mut spec)?;
        ignore::<DryRun>(&mut spec)?;

        // An optional field of a later version changes no result, because this version may ignore it.
        spec.fields.remove_unknown();
        spec.fields.remove::<AwaitsClass>();
        spec.fields.remove::<DefinitionText>();
        spec.fields.remove::<Notify>();
        spec.fields.remove::<Provenance>();
        spec.fields.remove::<Refresh>();
        spec.fields.remove::<RefreshId>();
        spec.fields.remove::<SideDirectory>();
        spec.fields.remove::<TrackedOutput>();
        spec.fields.remove::<UploadExclusions>();
        // The inheritance of a cached batch follows from its other settings, and from the store's context.
        spec.fields.remove::<Inheritance>();
        // The handle of an item's file identifies its content or its object.
        spec.fields.remove::<ListedInput>();
        spec.fields.remove::<S3Files>();

        if let Some(in_place) = spec.in_place() {
            spec.fields.set(&in_place.for_cache_key()).ok()?;
        }
        if spec.has::<ItemKeys>() {
            ignore::<WorkIdentity>(&mut spec)?;
            let command = Command { uploads: Vec::new(), ..postcard::from_bytes(&spec.template).ok()? };
            spec.template = postcard::to_vec(&command).ok()?.into();
            spec.columns.clear();
        }
        Some(spec)
    }

    /// Removes the command, which a list or the summary of a pipeline does not need.
    pub(crate) fn abridge(&mut self) {
        self.template = Bytes::new();
        self.fields.remove::<DefinitionText>();
    }

    /// Returns whether the setting `E` is present.
    #[must_use]
    pub fn has<E: Extension>(&self) -> bool {
        matches!(self.fields.get::<E>(), Ok(Some(_)))
    }

    /// Returns the trees of the batch's uploads. Without them, the command lists the uploads.
    #[must_use]
    pub fn uploads(&self) -> Option<Uploads> {
        self.fields.get().ok()?.map(|Trees(uploads)| uploads)
    }

    /// Sets the trees of the batch's uploads.
    ///
    /// # Errors
    /// Fails if the fields would be too large.
    pub fn set_uploads(&mut self, uploads: Uploads) -> Result<(), FieldError> {
        self.fields.set(&Trees(uploads))
    }

    /// Returns the spec without the command's list of uploads, if it has trees. Nodes of 0.1.13 cannot run the result.
    /// The program and files with reserved names stay listed, because a worker checks them before it can read a tree.
    #[must_use]
    pub fn without_upload_list(&self) -> Option<Self> {
        let mut command = self.uploads().and_then(|_| self.command())?;
        let program = command.words.first()?.expand(0, &Default::default(), &Default::default(), b"");
        let reads_inputs = command.reads_inputs();
        command.uploads.retain(|file| {
            let top = file.path.split(|byte| *byte == b'/').next().unwrap_or_default();
            let is_reserved = matches!(top, b"in" | b"out") || (reads_inputs && top == b"inputs");
            is_reserved || program.strip_prefix(b"./") == Some(&file.path)
        });
        let mut spec = Self { template: postcard::to_vec(&command).ok()?.into(), ..self.clone() };
        spec.fields.set(&TreesOnly).ok().map(|()| spec)
    }

    /// Returns the parts of a worker's context that the items inherit.
    #[must_use]
    pub fn inheritance(&self) -> Inheritance {
        self.fields.get().ok().flatten().unwrap_or(Inheritance::ALL)
    }

    /// Returns the settings of a batch whose files are on a shared file system.
    #[must_use]
    pub fn in_place(&self) -> Option<InPlace> {
        let settings = self.fields.get().ok()??;
        let side_directory = self.fields.get().ok()?.and_then(|SideDirectory { path }| path);
        Some(InPlace { side_directory, ..settings })
    }

    /// Returns the directory whose files a worker lists when the batch starts.
    #[must_use]
    pub fn listed_directory(&self) -> Option<InputDirectory> {
        self.fields.get().ok()?.and_then(|ListedInput(directory)| directory)
    }

    /// Returns the settings of a batch whose inputs or results are in S3.
    #[must_use]
    pub fn s3(&self) -> Option<S3Files> {
        self.fields.get().ok()?
    }

    /// Returns the objects that are the batch's items.
    pub(crate) fn s3_input(&self) -> Option<S3Input> {
        self.s3()?.input
    }

    /// Returns the prefix to which the results are uploaded. A forecast uploads none.
    pub(crate) fn s3_output(&self) -> Option<S3Url> {
        if self.has::<DryRun>() { None } else { self.s3()?.output }
    }

    /// Returns whether workers save the results, so that the batch ends only once they have.
    pub(crate) fn has_destination(&self) -> bool {
        (self.has::<InPlace>() && !self.has::<DryRun>()) || self.s3_output().is_some()
    }

    /// Returns the secrets for which the batch's owner needs a permission.
    pub(crate) fn used_secrets(&self) -> Vec<SecretRef> {
        self.secrets.iter().cloned().chain(self.s3().map(|files| files.keys)).collect()
    }

    /// Returns the secrets that a worker gets with its items. The last one may be the keys for the inputs in S3.
    pub(crate) fn granted_secrets(&self) -> Vec<SecretRef> {
        if self.s3_input().is_some() { self.used_secrets() } else { self.secrets.clone() }
    }

    /// Returns the batch's [`InputRoot`].
    #[must_use]
    pub fn input_root(&self) -> Option<Bytes> {
        self.fields.get().ok()?.map(|InputRoot(root)| root)
    }
}

/// The scheduler's estimate for a batch whose items are too long for a steady rate of results. `None` is unknown.
#[derive(Serialize, Deserialize)]
pub(crate) struct SecondsLeft(pub(crate) Option<u64>);

impl Extension for SecondsLeft {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

/// Marks a batch whose results wait for disk space, or whose owner has exceeded a storage quota.
#[derive(Serialize, Deserialize)]
pub(crate) struct Held;

impl Extension for Held {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

/// Some of the workers that may hold items, and are unreachable or have not reported yet.
#[derive(Serialize, Deserialize)]
pub(crate) struct AwaitedWorkers(pub(crate) Vec<NodeId>);

impl Extension for AwaitedWorkers {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

/// Marks a batch whose items wait for their owner's quota.
#[derive(Serialize, Deserialize)]
pub(crate) struct AtQuota;

impl Extension for AtQuota {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

/// Marks a batch whose results cannot be saved in their directory or bucket for now.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavingBlocked;

impl Extension for SavingBlocked {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Activity {
    const KIND: u8 = 8;
    const TAGS: &'static [u16] =
        &[SecondsLeft::TAG, Held::TAG, AwaitedWorkers::TAG, AtQuota::TAG, SavingBlocked::TAG];
}

impl Activity {
    /// Returns some of the workers that may hold items, and are unreachable or have not reported yet.
    #[must_use]
    pub fn awaited_workers(&self) -> Vec<NodeId> {
        self.fields.get().ok().flatten().map(|AwaitedWorkers(workers)| workers).unwrap_or_default()
    }

    /// Returns whether the batch is held back, because its results wait for disk space.
    #[must_use]
    pub fn is_held(&self) -> bool {
        matches!(self.fields.get(), Ok(Some(Held)))
    }

    /// Returns whether items wait for their owner's quota.
    #[must_use]
    pub fn is_at_quota(&self) -> bool {
        matches!(self.fields.get(), Ok(Some(AtQuota)))
    }

    /// Returns whether results cannot be saved in their directory or bucket for now.
    #[must_use]
    pub fn is_saving_blocked(&self) -> bool {
        matches!(self.fields.get(), Ok(Some(SavingBlocked)))
    }

    /// Estimates the time until the batch's `remaining` items have results.
    #[must_use]
    pub fn seconds_left(&self, remaining: u64) -> Option<u64> {
        match self.fields.get() {
            Ok(Some(SecondsLeft(seconds))) => seconds,
            _ => (self.items_per_second > 0.0)
                .then(|| (remaining as f64 / self.items_per_second).ceil() as u64),
        }
    }
}

/// The items that have one kind of warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WarningGroup {
    /// The warning of the first item.
    pub first: ItemWarning,
    /// The number of items.
    pub count: u64,
    /// The indexes of the first few items.
    pub examples: Vec<u64>,
}

#[derive(Default, Serialize, Deserialize)]
struct WarningGroups(Vec<WarningGroup>);

impl Extension for WarningGroups {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

/// The check of the pooled processes of a batch that had results before it was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FinalCheck {
    /// The batch is not finished, even if all its items are.
    Pending,
    Passed,
    /// The check gave a warning, and the batch is strict.
    Failed,
}

impl Extension for FinalCheck {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = false;
}

/// The number of workers whose provisional results await the check of their pooled processes.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct UncheckedWorkers(pub(crate) usize);

impl Extension for UncheckedWorkers {
    const TAG: u16 = 6;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Totals {
    const KIND: u8 = 5;
    const TAGS: &'static [u16] = &[
        crate::model::retention::Expired::TAG,
        WarningGroups::TAG,
        CachedCount::TAG,
        FinalCheck::TAG,
        UncheckedWorkers::TAG,
        crate::model::statistics::Statistics::TAG,
        DirectoryReport::TAG,
    ];
}

impl Totals {
    /// Returns the warnings by kind. Unlike failures, they remain after a retry.
    #[must_use]
    pub fn warnings(&self) -> Vec<WarningGroup> {
        self.fields.get::<WarningGroups>().ok().flatten().unwrap_or_default().0
    }

    pub(crate) fn final_check(&self) -> Option<FinalCheck> {
        self.fields.get().ok().flatten()
    }

    /// A failure is permanent.
    pub(crate) fn set_final_check(&mut self, check: FinalCheck) {
        if self.final_check() != Some(FinalCheck::Failed) {
            // The other fields are bounded, and leave space for this byte.
            let _ = self.fields.set(&check);
        }
    }

    pub(crate) fn count_warning(&mut self, index: u64, warning: ItemWarning) {
        self.edit_warnings(|groups| match groups.iter_mut().find(|group| group.first.kind == warning.kind) {
            Some(group) if group.examples.contains(&index) => {}
            Some(group) => {
                group.count += 1;
                group.examples.extend((group.examples.len() < EXAMPLES_MAX).then_some(index));
            }
            None => groups.push(WarningGroup { first: warning, count: 1, examples: vec![index] }),
        });
    }

    /// Removes the text that comes from the items' programs.
    pub(crate) fn redact(&mut self) {
        self.failures.iter_mut().for_each(|group| group.message.clear());
        self.edit_warnings(|groups| groups.iter_mut().for_each(|group| group.first.detail.clear()));
    }

    fn edit_warnings(&mut self, edit: impl FnOnce(&mut Vec<WarningGroup>)) {
        let mut groups = self.warnings();
        edit(&mut groups);
        if !groups.is_empty() {
            // One bounded group for each kind stays below the size limit of the fields.
            let _ = self.fields.set(&WarningGroups(groups));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_match_the_released_vectors() {
        test_kit::check_extension_vectors!("option-fields":
            Strict, KillWhenLost, ThreadLimit, InputRoot, Trees, TreesOnly, Requirements, SyncedChunks,
            SecondsLeft, Held, AwaitedWorkers, AtQuota, WarningGroups, FinalCheck, UncheckedWorkers
        );
    }

    /// A worker of the current release needs no check, so only an earlier one shows what a feature requires.
    #[test]
    fn worker_of_version_0_1_15_has_the_features_that_it_released() {
        fn check(field: &impl Extension) {
            let mut spec =
                Spec::new("b".to_owned(), phalanx_jobs::wire::ClassId { name: "c".into(), version: 1 });
            spec.fields.set(field).unwrap();
            assert_eq!(spec.missing_feature(Release::V0_1_15), None);
            assert!(spec.missing_feature(Release::V0_1_14).is_some());
        }

        check(&ValueNames { digits: 2, are_inherited: false });
        check(&SourceOrder);
        check(&Joined(vec!["step".to_owned()]));
        check(&Refresh);
        check(&InPlace::default());
        check(&S3Files { keys: "KEYS=s3".parse().unwrap(), input: None, output: None });
    }

    #[test]
    fn optional_field_changes_no_cache_key_of_a_node_that_ignores_it() {
        let mut spec =
            Spec::new("b".to_owned(), phalanx_jobs::wire::ClassId { name: "c".into(), version: 1 });
        spec.fields.set(&CacheSalt::new("")).unwrap();
        let plain = spec.clone();

        spec.fields.set(&DefinitionText("cache = true".to_owned())).unwrap();
        spec.fields.set(&Notify(false)).unwrap();
        spec.adapt_to(Release::V0_1_15).unwrap();
        assert_ne!(spec, plain);
        spec.adapt_to(Release::V0_1_14).unwrap();
        assert_eq!(spec, plain);

        spec.fields.set(&phalanx_base::fields::UnknownField::<false>).unwrap();
        assert_eq!(spec.for_cache_key(), plain.for_cache_key());
    }
}
