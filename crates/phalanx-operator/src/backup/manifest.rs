//! The description of one backup.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use crate::api::state::snapshots::{self, SnapshotFileView};
use phalanx_base::release::Feature;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::FileHolder;
use serde::{Deserialize, Serialize};

use super::Messages;
use crate::forms::ApiError;
use crate::forms::Size;
use crate::forms::plural;

/// The number of names in a message.
const NAMES_MAX: usize = 10;

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) snapshot: SnapshotFileView,
    pub(super) holders: Vec<SavedHolder>,
    /// The cluster's Raft group.
    pub(super) group: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SavedHolder {
    pub(super) holder: FileHolder,
    /// The hashes of the *pages*, which are chunks that list the holder's chunks.
    pub(super) pages: Vec<[u8; 32]>,
    pub(super) chunks: u64,
    pub(super) bytes: u64,
    /// Whether the cluster had lost some of the files.
    pub(super) has_losses: bool,
}

/// The description of one backup. It displays as a sentence, and serializes as the JSON of `phalanx backup ls`.
#[derive(Debug, Clone, Serialize)]
pub struct Backup {
    pub(super) backup: u64,
    #[serde(flatten)]
    pub(super) snapshot: SnapshotFileView,
    pub(super) bytes: u64,
    /// The holders of which the backup lacks files.
    pub(super) incomplete: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) transferred_bytes: Option<u64>,
}

impl Backup {
    /// Returns the number that identifies the backup in its directory.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.backup
    }

    /// Returns the name of the cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.snapshot.cluster
    }

    /// Returns when the backup was taken, in the format of RFC 3339.
    #[must_use]
    pub fn taken(&self) -> &str {
        &self.snapshot.taken
    }

    /// Returns the size of the files. A shared file counts once for each batch.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the backup has the files of every batch and artifact.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }

    pub(super) fn check_complete(&self) -> Result<(), ApiError> {
        if self.is_complete() {
            return Ok(());
        }

        let names = list_names(&self.incomplete);
        Err(ApiError::failed(format!("backup {} is incomplete: it lacks files of {names}", self.backup)))
    }
}

impl Manifest {
    /// Encodes the manifest after its checksum.
    pub(super) fn encode(&self) -> Vec<u8> {
        let body = serde_json::to_vec(self).expect("strings and numbers always encode");
        [format!("{}\n", blake3::hash(&body)).into_bytes(), body].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (hash, body) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str(body).ok().filter(|_| blake3::hash(body.as_bytes()).to_hex().as_str() == hash)
    }

    pub(super) fn summary(&self, backup: u64) -> Backup {
        Backup {
            backup,
            snapshot: self.snapshot.clone(),
            bytes: self.holders.iter().map(|it| it.bytes).sum(),
            incomplete: self
                .holders
                .iter()
                .filter(|it| it.has_losses)
                .map(|it| it.holder.name.clone())
                .collect(),
            transferred_bytes: None,
        }
    }
}

impl std::fmt::Display for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let SnapshotFileView { cluster, taken, keys, .. } = &self.snapshot;
        let (backup, keys, size) = (self.backup, plural(keys, "key"), Size(self.bytes));
        write!(f, "backup {backup} of the cluster {cluster}, taken {taken}: {keys} and {size} of files")?;
        self.transferred_bytes.map_or(Ok(()), |bytes| write!(f, " ({} transferred)", Size(bytes)))
    }
}

/// The parts of a snapshot that refer to data outside it.
pub struct References {
    pub(super) snapshot: SnapshotFileView,
    /// The newest feature that a cluster needs to restore the snapshot.
    pub(super) requirement: Option<Feature>,
    /// The batches and other owners of stored files, by name, or by key if this version cannot decode them. They serve only
    /// for warnings, because the node lists what a backup copies.
    pub holders: BTreeSet<String>,
    /// The names of the batches and pipelines of whose results the snapshot lacks some.
    pub omitted_results: BTreeSet<String>,
    pub(super) data_sets: SortedMap<String, phalanx_data::Policy>,
}

phalanx_base::opaque_debug!(References);

impl References {
    /// Reads and verifies a snapshot file.
    pub fn read(path: &Path) -> Result<Self, ApiError> {
        let mut holders = BTreeSet::new();
        let mut omitted_results = BTreeSet::new();
        let mut data_sets = SortedMap::new();
        let mut current_name = String::new();

        let visit = |key: &str, value: &[u8]| {
            let name = match FileHolder::from_entry(key, value) {
                Ok(holder) => holder.map(|holder| holder.name),
                Err(_) => Some(key.to_owned()),
            };
            if let Some(name) = name {
                current_name.clone_from(&name);
                holders.insert(name);
            }

            if FileHolder::has_chunked_results(key, value).unwrap_or(false) {
                omitted_results.insert(current_name.clone());
            }

            if let Some(name) = key.strip_prefix(snapshots::DATA_SETS).filter(|name| !name.contains('\0'))
                && let Ok(policy @ phalanx_data::Policy { is_removed: false, .. }) =
                    postcard::from_bytes(value)
            {
                data_sets.insert(name.to_owned(), policy);
            }
        };
        let read = File::open(path).map_err(ApiError::failed).and_then(|file| snapshots::scan(file, visit));
        let (info, requirement) =
            read.map_err(|error| ApiError::failed(format!("cannot read {}: {error}", path.display())))?;
        Ok(Self { snapshot: info.into(), requirement, holders, omitted_results, data_sets })
    }

    /// Reports the data that no backup has.
    pub(super) fn report_omissions(&self, messages: &Messages) {
        messages.send(
            "note: a backup lacks the cluster's secret, the nodes' configuration, MQTT sessions, the result cache, \
             and what tasks and key-value stores keep on workers"
        );
        if !self.data_sets.is_empty() {
            messages.send(format_args!(
                "warning: a backup has only the policies and the batches' files of these data sets: {}; copy their \
                 other objects with `phalanx data get -r` and `put -r`",
                list_names(self.data_sets.keys())
            ));
        }
    }
}

/// Joins the first of some names for a message.
pub fn list_names(names: impl IntoIterator<Item: Ord + ToString>) -> String {
    let names = SortedSet::from_iter(names);
    let first = Vec::from_iter(names.iter().take(NAMES_MAX).map(ToString::to_string)).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}
