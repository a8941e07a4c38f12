//! Operations that save the cluster state as a snapshot file and restore it, and the clients that drive them.

use std::io::{self, Read, Seek, Write};
use std::sync::{Arc, Mutex, PoisonError};

use phalanx::Control;
use phalanx::OperatorRole::Admin;
use phalanx_base::hex;
use phalanx_base::release::{Feature, Release};
use phalanx_base::sorted::SortedSet;
use phalanx_batch::internal::{FileHolder, stored_batch_feature};
use phalanx_consensus::internal::{
    RestoreRules, SnapshotDecoder, SnapshotEncoder, SnapshotError, SnapshotInfo,
};
use phalanx_node::internal::recorded_feature;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::cluster::find_node_without;
use crate::api::{ApiOperation, Context, Method, Spec};
use crate::forms::{ApiError, Code, time};

/// The keys whose current values a restore keeps, so that a revoked credential stays revoked, no
/// provisioned machine or storage worker is forgotten, a drained worker stays drained, a batch keeps its name, no tick of a
/// schedule fires again, and neither usage nor a feature in use is forgotten.
const KEPT: &[&str] = &[
    "core/passports/",
    "core/adopted-logins/",
    "core/revocations/",
    "core/credentials/",
    "core/machines/",
    "core/drains/",
    "core/vault/",
    "core/used-features/",
    NODE_RELEASES,
    "batch-name/",
    "usage\0",
    SCHEDULES,
    STORAGE_WORKERS,
];

const SCHEDULES: &str = "schedule/";
const STORAGE_WORKERS: &str = "core/file-stores/";

/// The prefix of the releases of the control nodes. A snapshot omits them, because it may be restored on other machines.
const NODE_RELEASES: &str = "core/node-releases/";

/// The prefix of the keys of data sets.
pub const DATA_SETS: &str = "core/data-sets/";

/// The objects whose records describe tasks or replicas that exist now, by prefix and noun. Older records would
/// repeat finished work or lose replicas, and deleting an object would leave orphans.
const LIVE: &[(&str, &str)] = &[("core/jobs/", "job"), (DATA_SETS, "data set"), ("batch/", "batch")];

/// The size of an uploaded piece. In hexadecimal, it fits in one request.
const PIECE_BYTES: usize = 31 << 10;

/// Take a snapshot of the cluster state, and get the first piece of its file. A snapshot lacks the files of
/// batches, schedules and artifacts.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveSnapshot {
    /// Copy the serving node's replica without a quorum. It may lack acknowledged writes.
    #[serde(default)]
    pub stale: bool,
}

/// Get the next piece of a snapshot file.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadSnapshot {
    /// The cursor of the previous piece.
    pub cursor: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotPiece {
    pub data_hex: String,
    /// The cursor for the next piece, if there is one. It is valid for one request to this node within a minute.
    pub cursor: Option<String>,
    /// In the first piece, the newest feature that the cluster uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub(crate) requirement: Option<Feature>,
    /// The batches and artifacts in this piece, whose files a backup copies. Absent before version 0.1.16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub(crate) files: Option<FileList>,
}

/// The holders of files among some entries of a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct FileList {
    /// The batches, pipelines and artifacts. A pipeline appears once for each of its steps.
    pub(crate) holders: Vec<FileHolder>,
    /// The keys that define a holder, but are damaged or were written by a later version.
    pub(crate) unreadable: Vec<String>,
}

impl FileList {
    fn add(&mut self, key: &str, value: &[u8]) {
        match FileHolder::from_entry(key, value) {
            Ok(holder) => self.holders.extend(holder),
            Err(_) => self.unreadable.push(key.to_owned()),
        }
    }
}

/// Upload the next piece of a snapshot file for a restore. The cluster state does not change.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StageSnapshot {
    /// The cursor of the previous piece. Omit it for the first piece.
    pub cursor: Option<String>,
    /// At most 31 KiB of the file.
    pub data_hex: String,
    /// Accept a snapshot of a cluster with another name. Only the first piece needs this.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StagedSnapshot {
    /// The cursor for the next piece or the restore. It is valid for one request to this node within a minute.
    pub cursor: String,
}

/// Replace the cluster state with an uploaded snapshot file, atomically. All locks end. Current credentials,
/// revocations and drains are kept, and so are the jobs, batches and data sets that the snapshot lacks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreSnapshot {
    /// The cursor of the last piece.
    pub cursor: String,
    /// Omit the warning about missing files, because they have been restored from a backup.
    #[serde(default)]
    pub has_files: bool,
}

/// The description of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotFileView {
    pub cluster: String,
    /// When the snapshot was taken.
    pub taken: String,
    pub revision: u64,
    pub keys: u64,
    /// The version that every control node needs for a restore, if the file states one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RestoredSnapshot {
    pub snapshot: SnapshotFileView,
    /// The revision of the restored keys.
    pub revision: u64,
}

impl ApiOperation for SaveSnapshot {
    const SPEC: Spec = Spec::post("save_snapshot", "state/snapshot", Admin);
    type Response = SnapshotPiece;

    async fn run(self, cx: &Context) -> Result<SnapshotPiece, ApiError> {
        let control = upgraded(cx)?;
        if !self.stale {
            control.consensus().catch_up().await.map_err(|error| {
                let ApiError { code, message } = error.into();
                ApiError::new(code, format!("{message}; to save this node's replica as it is, pass --stale"))
            })?;
        } else if !control.records().status().borrow().is_known {
            return Err(ApiError::failed(
                "this node has no replica of the cluster state yet; connect to another control node",
            ));
        }

        // A feature is recorded before it is used, so a later read of the record covers the snapshot.
        let cursor = control.consensus().start_save(control.cluster_name()).await?;
        let requirement = control.releases().newest_in_use();
        Ok(SnapshotPiece { requirement, ..piece(control, cursor).await? })
    }
}

impl ApiOperation for ReadSnapshot {
    const SPEC: Spec = Spec::new("read_snapshot", Method::Get, "state/snapshot", Admin);
    type Response = SnapshotPiece;

    async fn run(self, cx: &Context) -> Result<SnapshotPiece, ApiError> {
        piece(cx.control()?, parse_cursor(&self.cursor)?).await
    }
}

impl ApiOperation for StageSnapshot {
    const SPEC: Spec = Spec::post("stage_snapshot", "state/stage", Admin).with_json().unaudited();
    type Response = StagedSnapshot;

    async fn run(self, cx: &Context) -> Result<StagedSnapshot, ApiError> {
        let (control, bytes) = (upgraded(cx)?, from_hex(&self.data_hex)?);
        let consensus = control.consensus();
        let cursor = match &self.cursor {
            Some(cursor) => parse_cursor(cursor)?,
            None => consensus.start_restore((!self.force).then(|| control.cluster_name().to_owned()))?,
        };

        let check_feature = |key: &str, value: &[u8]| match required_feature(key, value) {
            Some(feature) => control.releases().check(&feature).map_err(|error| error.to_string()),
            None => Ok(()),
        };
        let check = |key: &str, value: &[u8]| {
            if control.releases().is_service_work(key) {
                control.releases().check_services().map_err(|error| error.to_string())?;
            }
            check_feature(key, value)
        };
        Ok(StagedSnapshot { cursor: consensus.stage_snapshot(cursor, &bytes, check).await?.to_string() })
    }
}

impl ApiOperation for RestoreSnapshot {
    const SPEC: Spec = Spec::post("restore_snapshot", "state/restore", Admin);
    type Response = RestoredSnapshot;

    async fn run(self, cx: &Context) -> Result<RestoredSnapshot, ApiError> {
        let consensus = upgraded(cx)?.consensus();
        let rules = RestoreRules {
            kept: KEPT.iter().map(|prefix| (*prefix).to_owned()).collect(),
            live: LIVE.iter().map(|(prefix, _)| (*prefix).to_owned()).collect(),
        };
        let existing = schedule_names(cx.control()?).await;
        let existing_logins = logins(cx.control()?);
        let (info, revision) = consensus.finish_restore(parse_cursor(&self.cursor)?, rules).await?;
        report_logins(cx, &existing_logins).await?;

        let restored: Vec<String> =
            schedule_names(cx.control()?).await.difference(&existing).cloned().collect();
        if !restored.is_empty() && !self.has_files {
            cx.warn(format!(
                "a snapshot has no uploads or input files; apply each restored schedule that uses any again: {}",
                restored.join(", ")
            ));
        }
        for (prefix, noun) in LIVE {
            // The restore has succeeded, whether or not this read does.
            let entries = consensus.local_entries((*prefix).to_owned()).await.unwrap_or_default();
            let kept = entries.iter().filter(|entry| entry.revision < revision && !entry.key.contains('\0'));
            let names = kept.map(|entry| match FileHolder::from_entry(&entry.key, &entry.value) {
                Ok(Some(FileHolder { id, name, .. })) => format!("{name} (ID {id})"),
                _ => entry.key[prefix.len()..].to_owned(),
            });
            let names = Vec::from_iter(SortedSet::from_iter(names));
            if !names.is_empty() {
                cx.warn(format!(
                    "kept each existing {noun} that is not in the snapshot; remove those that you do not need: {}",
                    names.join(", ")
                ));
            }
        }
        Ok(RestoredSnapshot { snapshot: info.into(), revision })
    }
}

/// Returns the name and role of each login that has not been revoked.
fn logins(control: &Control) -> SortedSet<String> {
    let unrevoked = control.certificates().list().into_iter().filter(|it| !it.is_revoked);
    unrevoked.filter_map(|it| Some(format!("{} ({})", it.name, it.passport?.rights?.right()))).collect()
}

/// Ends the logins that a restore has left without a record, and names those that it has brought back.
async fn report_logins(cx: &Context, existing: &SortedSet<String>) -> Result<(), ApiError> {
    let control = cx.control()?;
    if let Err(error) = control.certificates().note_restore().await {
        cx.warn(format!(
            "logins that are newer than the snapshot stay valid, and are listed once they are used: {error}"
        ));
    }

    let restored = Vec::from_iter(logins(control).difference(existing).cloned());
    if !restored.is_empty() {
        cx.warn(format!(
            "restored these logins as the snapshot has them; repeat each later `phalanx revoke`, `invite operator` or \
             `renew --never` for them: {}",
            restored.join(", ")
        ));
    }
    Ok(())
}

/// Returns the names of the schedules in the local replica, or none if it cannot be read.
async fn schedule_names(control: &Control) -> SortedSet<String> {
    let entries = control.consensus().local_entries(SCHEDULES.to_owned()).await.unwrap_or_default();
    entries.iter().map(|entry| entry.key[SCHEDULES.len()..].to_owned()).collect()
}

/// Returns the control node, if the cluster state holds the framework's own records.
fn upgraded(cx: &Context) -> Result<&Control, ApiError> {
    let control = cx.control()?;
    if !control.records().status().borrow().is_on_raft {
        return Err(ApiError::failed(
            "snapshots are unavailable until every control node has been upgraded; until then, back up the \
             data directories",
        ));
    }
    Ok(control)
}

async fn piece(control: &Control, cursor: u64) -> Result<SnapshotPiece, ApiError> {
    let list = Arc::<Mutex<FileList>>::default();
    let filled = list.clone();
    let select = move |key: &str, value: &[u8]| {
        filled.lock().unwrap_or_else(PoisonError::into_inner).add(key, value);
        !key.starts_with(NODE_RELEASES)
    };
    let (bytes, cursor) = control.consensus().read_snapshot(cursor, select).await?;

    let files = std::mem::take(&mut *list.lock().unwrap_or_else(PoisonError::into_inner));
    let cursor = cursor.map(|cursor| cursor.to_string());
    Ok(SnapshotPiece { data_hex: hex::encode(&bytes), cursor, requirement: None, files: Some(files) })
}

/// Returns the feature that a cluster needs for an entry of a snapshot. Snapshots from before 0.1.16 have no record of
/// the features in use, so their batches count too.
fn required_feature(key: &str, value: &[u8]) -> Option<Feature> {
    recorded_feature(key, value).or_else(|| stored_batch_feature(key, value))
}

fn parse_cursor(text: &str) -> Result<u64, ApiError> {
    text.parse().map_err(|_| ApiError::usage("cursor: expected the cursor of the previous response"))
}

fn from_hex(text: &str) -> Result<Vec<u8>, ApiError> {
    hex::decode(text).ok_or_else(|| ApiError::usage("data_hex: expected pairs of hexadecimal digits"))
}

/// Writes a snapshot to `file`, and verifies it on the way. Blocks while it writes.
///
/// # Errors
/// Fails if the node refuses, the transfer is interrupted, or the file cannot be written.
pub async fn save(cx: &Context, stale: bool, file: impl Write) -> Result<SnapshotFileView, ApiError> {
    save_with_files(cx, stale, file).await.map(|(snapshot, _)| snapshot)
}

/// Like [`save`], and also returns the holders of the snapshot's files.
pub(crate) async fn save_with_files(
    cx: &Context,
    stale: bool,
    mut file: impl Write,
) -> Result<(SnapshotFileView, FileList), ApiError> {
    let mut write = |bytes: Vec<u8>| {
        file.write_all(&bytes)
            .map_err(|error| ApiError::failed(format!("cannot write the snapshot: {error}")))
    };
    let mut piece = cx.invoke(SaveSnapshot { stale }).await?;
    let mut decoder = SnapshotDecoder::default();
    let mut entries = decoder.push(&from_hex(&piece.data_hex)?)?;

    // A node sends format 1, which every client reads. The file gets format 2 if a cluster of 0.1.14 must refuse it.
    let requirement = piece.requirement.take().filter(|feature| !feature.is_in(Release::V0_1_14));
    let SnapshotInfo { cluster, unix_ms, revision, .. } = decoder.header().ok_or(SnapshotError::Truncated)?;
    let mut encoder = SnapshotEncoder::with_requirement(cluster, *unix_ms, *revision, requirement.as_ref());

    let mut files = FileList::default();
    loop {
        for (key, value) in &entries {
            encoder.entry(key, value);
        }
        write(encoder.take())?;

        if let Some(listed) = piece.files {
            files.holders.extend(listed.holders);
            files.unreadable.extend(listed.unreadable);
        } else {
            // The node is older than this client, which can therefore decode its batches.
            entries.iter().for_each(|(key, value)| files.add(key, value));
        }

        let Some(cursor) = piece.cursor else { break };
        piece = cx.invoke(ReadSnapshot { cursor }).await?;
        entries = decoder.push(&from_hex(&piece.data_hex)?)?;
    }

    let info = SnapshotInfo { requirement, ..decoder.finish()? };
    write(encoder.finish())?;
    Ok((info.into(), files))
}

/// Verifies the snapshot in `file`, and passes its entries to `visit`. Returns its description, and the newest feature that
/// its header or any entry requires. Blocks.
pub(crate) fn scan(
    mut file: impl Read,
    mut visit: impl FnMut(&str, &[u8]),
) -> Result<(SnapshotInfo, Option<Feature>), ApiError> {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut decoder = SnapshotDecoder::default();
    let mut newest = None;
    while let length @ 1.. = file.read(&mut buffer).map_err(unreadable)? {
        for (key, value) in decoder.push(&buffer[..length])? {
            visit(&key, &value);
            newest = newest.into_iter().chain(required_feature(&key, &value)).max_by_key(Feature::since);
        }
    }

    let info = decoder.finish()?;
    let newest = newest.into_iter().chain(info.requirement.clone()).max_by_key(Feature::since);
    Ok((info, newest))
}

/// Fails if a control node lacks the feature that a snapshot requires. A node before 0.1.16 does not check that itself.
pub(crate) async fn check_supported(cx: &Context, requirement: Option<&Feature>) -> Result<(), ApiError> {
    let Some(feature) = requirement else { return Ok(()) };
    let Some(node) = find_node_without(cx, feature).await? else { return Ok(()) };

    Err(SnapshotError::Unsupported(format!(
        "it needs version {} or later for {feature}, and the control node {node}; upgrade all control nodes first",
        feature.since()
    ))
    .into())
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
fn unreadable(error: io::Error) -> ApiError {
    ApiError::failed(format!("cannot read the snapshot: {error}"))
}

/// Verifies the snapshot in `file`, uploads it and restores it. Blocks while it reads.
///
/// # Errors
/// Fails if the file is invalid, the node refuses it, or the transfer is interrupted.
pub async fn restore(
    cx: &Context,
    force: bool,
    file: impl Read + Seek,
) -> Result<RestoredSnapshot, ApiError> {
    cx.invoke(RestoreSnapshot { cursor: stage(cx, force, file, |_| true).await?, has_files: false }).await
}

/// Like [`restore`], once the snapshot's files are on the current nodes. Omits its storage workers, which may be gone.
///
/// # Errors
/// Fails like [`restore`].
pub async fn restore_backup(
    cx: &Context,
    force: bool,
    file: impl Read + Seek,
) -> Result<RestoredSnapshot, ApiError> {
    let cursor = stage(cx, force, file, |key| !key.starts_with(STORAGE_WORKERS)).await?;
    cx.invoke(RestoreSnapshot { cursor, has_files: true }).await
}

/// Verifies a snapshot, uploads its selected keys, and returns the last cursor.
async fn stage(
    cx: &Context,
    force: bool,
    mut file: impl Read + Seek,
    is_selected: fn(&str) -> bool,
) -> Result<String, ApiError> {
    let send = |mut cursor, bytes: Vec<u8>| async move {
        for piece in bytes.chunks(PIECE_BYTES) {
            cursor =
                Some(cx.invoke(StageSnapshot { cursor, data_hex: hex::encode(piece), force }).await?.cursor);
        }
        Ok::<_, ApiError>(cursor)
    };
    let (info, requirement) = scan(&mut file, |_, _| {})?;
    check_supported(cx, requirement.as_ref()).await?;

    // Every node reads format 1. The entries carry the requirement too.
    file.rewind().map_err(unreadable)?;
    let mut encoder = SnapshotEncoder::new(&info.cluster, info.unix_ms, info.revision);
    let (mut buffer, mut decoder, mut cursor) = (vec![0; 32 * PIECE_BYTES], SnapshotDecoder::default(), None);
    while let length @ 1.. = file.read(&mut buffer).map_err(unreadable)? {
        for (key, value) in decoder.push(&buffer[..length])?.iter().filter(|(key, _)| is_selected(key)) {
            encoder.entry(key, value);
        }
        cursor = send(cursor, encoder.take()).await?;
    }
    decoder.finish()?;
    Ok(send(cursor, encoder.finish()).await?.ok_or(SnapshotError::Truncated)?)
}

impl From<SnapshotInfo> for SnapshotFileView {
    fn from(SnapshotInfo { cluster, unix_ms, revision, keys, requirement }: SnapshotInfo) -> Self {
        let needs = requirement.map(|feature| feature.since().to_string());
        Self { cluster, taken: time(unix_ms), revision, keys, needs }
    }
}

impl From<SnapshotError> for ApiError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::State(error) => error.into(),
            SnapshotError::NotASnapshot | SnapshotError::Truncated | SnapshotError::Corrupt(_) => {
                Self::new(Code::Invalid, error)
            }
            SnapshotError::Interrupted => Self::new(Code::Expired, error),
            SnapshotError::Unsupported(_) => Self::new(Code::Unsupported, error),
            SnapshotError::Busy => Self::new(Code::Unreachable, error),
            _ => Self::failed(error),
        }
    }
}
