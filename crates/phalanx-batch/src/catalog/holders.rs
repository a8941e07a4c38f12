//! Finds the holders of files among the keys of a snapshot.

use super::layout::{Root, batch_of, damaged, decode};
use crate::artifact_model::StoredArtifact;
use crate::backup_model::FileHolder;
use crate::error::BatchError;

const ARTIFACTS: &str = "core/artifacts/";

impl FileHolder {
    /// Returns the holder that an entry of the cluster state defines. The steps of a pipeline have the same one.
    ///
    /// # Errors
    /// Fails if the entry is damaged, or a later version has written it.
    pub fn from_entry(key: &str, value: &[u8]) -> Result<Option<Self>, BatchError> {
        if let Some(hash) = key.strip_prefix(ARTIFACTS) {
            let StoredArtifact { id, len } = StoredArtifact::decode(value).ok_or_else(damaged)?;
            // No job refers to an artifact whose upload is incomplete.
            return Ok(len.map(|_| Self {
                id,
                name: format!("artifact {hash:.12}"),
                owner: None,
                data_set: None,
            }));
        }
        let Some((id, true)) = batch_of(key) else { return Ok(None) };
        let Root { spec, owner, .. } = decode(value)?;
        let (id, name) = (spec.group_id(id), spec.group_name().to_owned());
        Ok(Some(Self { id, name, owner: Some(owner), data_set: spec.data_set }))
    }
}
