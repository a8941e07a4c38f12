//! The files of an attempt: a short list in its result, or a tree.
//!
//! A control node of 0.1.13 drops optional fields, and cannot record a result with a critical one. So a result refers to
//! its tree with a *placeholder* in [`ItemEnd::files`]. A reader of 0.1.13 can neither save nor read that file, because
//! its path is absolute and its size is wrong. The path ends with the tree's size.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_base::extensions::Extension;
use phalanx_base::sorted::SharedSort;
use serde::{Deserialize, Serialize};

use super::tree::{TREE_BYTES_MAX, TreeEntry, ages, damaged, invalid, read_tree, tree_order, write_tree};
use super::{ChunkStore, Content, ContentError, ItemEnd, NamedFile, transfer_files};
use crate::compat::placeholder;

/// The limits on the files, the paths and the inline contents of a short list. They keep a result below
/// `END_BYTES_MAX`, and admit every list of 0.1.13 with its file for standard output.
const FILES_MAX: usize = 1_001;
const PATHS_BYTES_MAX: usize = 68 << 10;
const INLINE_BYTES_MAX: u64 = 8 << 10;

/// The tree of a failed attempt's files. A client of 0.1.13 would take [`ItemEnd::files`] for results.
#[derive(Serialize, Deserialize)]
pub(super) struct PartialFiles(Content);

impl Extension for PartialFiles {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

/// The [`ages`] of the files in a short list, unless all are 0.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ages(Vec<u32>);

impl Extension for Ages {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

/// The properties of an attempt's outputs that its list of files cannot express. A reader must validate the paths.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputAttributes {
    /// The directories that contain nothing.
    pub empty_directories: Vec<Bytes>,
    /// The files that only their owner may access.
    pub private_files: BTreeSet<Bytes>,
}

/// The encoded [`OutputAttributes`], unless they are empty.
#[derive(Serialize, Deserialize)]
pub(super) struct AttributeList(Content);

impl Extension for AttributeList {
    const TAG: u16 = 13;
    const IS_CRITICAL: bool = false;
}

type Files<'a> = BoxStream<'a, Result<(NamedFile, u32), ContentError>>;

impl ItemEnd {
    /// Attaches the collected files, each with its modification time.
    ///
    /// # Errors
    /// Fails if the store does, or if the files are not a valid tree.
    pub async fn set_files<T: Ord>(
        &mut self,
        files: Vec<(NamedFile, T)>,
        store: &dyn ChunkStore,
    ) -> Result<(), ContentError> {
        let (files, ages) = compact(files, store).await?;
        if files.len() > FILES_MAX
            || files.iter().map(|file| file.path.len()).sum::<usize>() > PATHS_BYTES_MAX
        {
            return self.set_tree(&store_tree(files, ages, store).await?);
        }
        if ages.iter().any(|age| *age > 0) {
            self.fields.set(&Ages(ages)).map_err(|error| ContentError(error.to_string()))?;
        }
        self.files = files;
        Ok(())
    }

    fn set_tree(&mut self, tree: &Content) -> Result<(), ContentError> {
        let Content::Stored { len, hash } = *tree else { return Err(damaged()) };
        let path = placeholder::path(len).into();
        let content = Content::Stored { len: 0, hash };
        self.files = vec![NamedFile { path, is_executable: false, content }];
        Ok(())
    }

    /// Returns the tree of the collected files, if their list is long.
    #[must_use]
    pub fn tree(&self) -> Option<Content> {
        let [NamedFile { path, content: Content::Stored { hash, .. }, .. }] = &self.files[..] else {
            return None;
        };
        let len = placeholder::tree_len(path)?;
        Some(Content::Stored { len, hash: *hash })
    }

    /// Returns the collected files with their [`ages`]. The paths of a short list are not validated.
    pub fn read_files<'a>(&self, store: &'a dyn ChunkStore) -> Files<'a> {
        if let Some(tree) = self.tree() {
            return files_of(&tree, store);
        }
        let Ages(ages) = self.fields.get().ok().flatten().unwrap_or_default();
        let ages = ages.into_iter().chain(std::iter::repeat(0));
        stream::iter(self.files.clone().into_iter().zip(ages).map(Ok)).boxed()
    }

    /// Attaches the attributes of the outputs.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn set_attributes(
        &mut self,
        attributes: &OutputAttributes,
        store: &dyn ChunkStore,
    ) -> Result<(), ContentError> {
        let bytes = postcard::to_vec(attributes).map_err(|_| damaged())?;
        let list = AttributeList(Content::write(store, &bytes).await?);
        self.fields.set(&list).map_err(|error| ContentError(error.to_string()))
    }

    /// Returns whether the list of attributes is stored as a chunk, which a control node of 0.1.14 would not keep.
    #[must_use]
    pub fn has_attribute_chunks(&self) -> bool {
        matches!(self.attribute_list(), Some(Content::Stored { .. }))
    }

    /// Removes the attributes. The files of a failed attempt go with them, because they are kept only if they stay private.
    pub fn remove_attributes(&mut self) {
        self.fields.remove::<AttributeList>();
        self.fields.remove::<PartialFiles>();
    }

    fn attribute_list(&self) -> Option<Content> {
        self.fields.get().ok()?.map(|AttributeList(list)| list)
    }

    /// Returns the attributes of the outputs.
    ///
    /// # Errors
    /// Fails if their list is unreadable.
    pub async fn read_attributes(&self, store: &dyn ChunkStore) -> Result<OutputAttributes, ContentError> {
        match self.attribute_list() {
            None => Ok(OutputAttributes::default()),
            Some(list) if list.size() > TREE_BYTES_MAX => Err(damaged()),
            Some(list) => postcard::from_bytes(&list.read(store).await?).map_err(|_| damaged()),
        }
    }

    /// Returns the contents that describe the outputs, which must be kept and copied with them.
    pub fn listings(&self) -> impl Iterator<Item = Content> + use<> {
        self.tree().into_iter().chain(self.attribute_list())
    }

    /// Attaches the files that a failed attempt has left, unless their list cannot be stored.
    pub async fn set_partial_files<T: Ord>(&mut self, files: Vec<(NamedFile, T)>, store: &dyn ChunkStore) {
        if !files.is_empty()
            && let Ok((files, ages)) = compact(files, store).await
            && let Ok(tree) = store_tree(files, ages, store).await
        {
            let _ = self.fields.set(&PartialFiles(tree));
        }
    }

    /// Makes [`read_files`](Self::read_files) return the files that a failed attempt has left.
    ///
    /// # Errors
    /// Fails if their list is invalid.
    pub async fn load_partial_files(&mut self, store: &dyn ChunkStore) -> Result<(), ContentError> {
        match self.fields.get().map_err(|_| damaged())? {
            Some(PartialFiles(tree @ Content::Inline(_))) => {
                let (files, ages) = files_of(&tree, store).try_collect().await?;
                self.files = files;
                self.fields.set(&Ages(ages)).map_err(|_| damaged())
            }
            Some(PartialFiles(tree)) => self.set_tree(&tree),
            None => Ok(()),
        }
    }
}

/// Limits the inline contents of files, and replaces their times by ages.
async fn compact<T: Ord>(
    files: Vec<(NamedFile, T)>,
    store: &dyn ChunkStore,
) -> Result<(Vec<NamedFile>, Vec<u32>), ContentError> {
    let (mut files, times): (Vec<_>, Vec<_>) = files.into_iter().unzip();
    let mut spills = Vec::new();
    let mut bytes = 0;
    for NamedFile { content, .. } in &mut files {
        let Content::Inline(inline) = content else { continue };
        bytes += inline.len() as u64;
        if bytes > INLINE_BYTES_MAX && inline.len() > blake3::OUT_LEN {
            let size = content.size();
            spills.push((size, async move { content.clone().spill(store).await.map(|it| *content = it) }));
        }
    }
    transfer_files(stream::iter(spills)).boxed().try_collect::<()>().await?;
    Ok((files, ages(times)))
}

async fn store_tree(
    files: Vec<NamedFile>,
    ages: Vec<u32>,
    store: &dyn ChunkStore,
) -> Result<Content, ContentError> {
    let mut entries: Vec<_> =
        files.into_iter().zip(ages).map(|(file, age)| TreeEntry::File(file, age)).collect();
    entries.shared_sort_by(|one, other| tree_order(one.path(), other.path()));
    write_tree(&entries, store).await
}

fn files_of<'a>(tree: &Content, store: &'a dyn ChunkStore) -> Files<'a> {
    let files = read_tree(tree, store).map(|entry| match entry? {
        TreeEntry::File(file, age) => Ok((file, age)),
        other => Err(invalid(other.path(), "is not a regular file")),
    });
    files.boxed()
}

#[cfg(test)]
mod tests {
    use super::super::END_BYTES_MAX;
    use super::super::content::tests::Memory;
    use super::*;

    #[tokio::test]
    async fn lists_of_any_length_keep_their_files_and_the_order_of_their_times() {
        for count in [3, FILES_MAX, 3_000] {
            let store = Memory::default();
            let mut end = ItemEnd::default();
            let mut failed = ItemEnd::default();
            let content = || Content::Inline(vec![7; 100].into());
            let file =
                |at| NamedFile { path: format!("{at:069}").into(), is_executable: false, content: content() };
            let files: Vec<_> = (0..count).map(|at| (file(at), at % 2 * 10)).collect();
            end.set_files(files.clone(), &store).await.unwrap();
            assert!(phalanx_base::fields::encoded_len(&end) < END_BYTES_MAX - (8 << 10));
            failed.set_partial_files(files, &store).await;
            failed.load_partial_files(&store).await.unwrap();
            for end in [&end, &failed] {
                let read: Vec<_> = end.read_files(&store).try_collect().await.unwrap();
                assert_eq!((read.len(), read[0].1, read[1].1, read[2].1), (count, 1, 0, 1));
                assert_eq!(read[count - 1].0.content.read(&store).await.unwrap(), vec![7; 100]);
            }
            // Version 0.1.13 passes a tree on, and cannot mistake it for a file.
            let old: ItemEnd = postcard::from_bytes(&postcard::to_vec(&end).unwrap()).unwrap();
            assert_eq!(old.read_files(&store).count().await, count);
            assert_eq!(old.files[0].content.read(&store).await.is_err(), count > FILES_MAX);
        }
    }

    #[test]
    fn additions_of_version_0_1_15_match_the_released_vectors() {
        use crate::items::{Inheritance, NoRetry, ValueNames};

        test_kit::check_extension_vectors!("fields-0.1.15": AttributeList, NoRetry, ValueNames, Inheritance);
        test_kit::check_vectors!("output-attributes": OutputAttributes);
    }
}
