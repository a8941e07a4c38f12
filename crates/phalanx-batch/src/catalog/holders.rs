//! Finds the holders of files among the keys of a snapshot.

use phalanx_jobs::items::Content;

use super::layout::{ARCHIVE, Archive, RESULTS, ResultPage, Root, batch_of, child_key, damaged, decode};
use crate::model::ItemResult;
use crate::model::artifact::StoredArtifact;
use crate::model::backup::FileHolder;
use crate::model::error::BatchError;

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

    /// Returns whether an entry refers to results that are stored as chunks: merged pages, a page that did not fit into
    /// the cluster state, or a long output. Such an entry follows the one that defines its batch's holder.
    ///
    /// # Errors
    /// Fails if the entry is damaged, or a later version has written it.
    pub fn has_chunked_results(key: &str, value: &[u8]) -> Result<bool, BatchError> {
        let Some((id, false)) = batch_of(key) else { return Ok(false) };

        if key == child_key(id, ARCHIVE) {
            let Archive { roots: [results, _], expired, .. } = decode(value)?;
            return Ok(results.iter().any(|node| node.positions.end > expired.pages));
        }
        if !key.starts_with(&child_key(id, RESULTS)) {
            return Ok(false);
        }

        let Content::Inline(page) = decode::<ResultPage>(value)?.results else { return Ok(true) };
        let results: Vec<ItemResult> = decode(&page)?;
        let mut streams = results.iter().flat_map(|result| [&result.end.output, &result.end.log]);
        Ok(streams.any(|content| matches!(content, Content::Stored { .. })))
    }
}
