//! Computes the keys of items.
//!
//! A key covers the whole spec except the settings that are named here, so a new setting cannot cause a stale hit.
//! Files count by path, content and executable bit, and not by age, order or whether they are inline.

use blake3::Hasher;
use futures_util::TryStreamExt;
use phalanx_base::fields;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::{
    ChunkHash, ChunkStore, Content, Item, ItemLayout, NamedFile, TreeEntry, read_tree,
};
use serde::Serialize;

use super::{ItemKeys, Occurrences, ResultKey};
use crate::model::Spec;
use crate::model::flow::visit_inputs;

/// The part of the key that all items of a batch share.
pub(crate) struct Recipe {
    hash: [u8; 32],
    layout: ItemLayout,
    shows_position: bool,
    has_item_keys: bool,
    pub(crate) occurrences: Occurrences,
}

impl Recipe {
    /// Returns `None` if a list of files is unreadable. `context` has the inputs that are not in the spec.
    pub(super) async fn new(spec: &Spec, context: impl Serialize, store: &dyn ChunkStore) -> Option<Self> {
        let mut settings = spec.for_cache_key()?;
        let layout = spec.layout();
        let [mut uploads, mut shared, mut inputs] = <[FileSet; 3]>::default();
        let command = spec.command().filter(|_| matches!(&*spec.class.name, "process" | "docker"));
        let shows_position = command.as_ref().is_some_and(|command| layout.shows_position(command));
        if let Some(mut command) = command {
            let listed = std::mem::take(&mut command.uploads);
            listed.iter().filter(|_| spec.uploads().is_none()).try_for_each(|file| uploads.add(file))?;
            settings.template = postcard::to_vec(&command).ok()?.into();
        }
        let has_item_keys = spec.has::<ItemKeys>();
        if let Some(trees) = spec.uploads().filter(|_| !has_item_keys) {
            uploads.add_tree(&trees.tree, store).await?;
            shared.add_tree(&trees.shared.unwrap_or_default(), store).await?;
        }
        if let Some(list) = spec.step.as_ref().and_then(|step| step.inputs.as_ref()) {
            inputs.add_inputs(list, store).await?;
        }
        let files = [uploads, shared, inputs].map(FileSet::finish);
        let bytes = fields::encode(&(settings, spec.is_fed(), files, context)).ok()?;
        let hash = blake3::derive_key("phalanx result cache 1", &bytes);

        let mut occurrences = Occurrences::default();
        if shows_position || has_item_keys || phalanx_base::planted!("replicates-share-a-result") {
            occurrences.skip_to(u64::MAX);
        }
        Some(Self { hash, layout, shows_position, has_item_keys, occurrences })
    }

    /// Makes all keys depend on the executions of the earlier steps, given their digest.
    pub(crate) fn add_side_effects(&mut self, digest: u128) {
        self.hash = blake3::keyed_hash(&self.hash, &digest.to_le_bytes()).into();
    }

    /// Returns `None` if the item's list of files is unreadable.
    pub(super) async fn key(&self, index: u64, item: &Item, store: &dyn ChunkStore) -> Option<ResultKey> {
        if self.has_item_keys {
            return hash(&(self.hash, item.values.last().filter(|key| !key.is_empty())?));
        }
        let input = match self.layout.file_list(item) {
            Some(list) => {
                let mut files = FileSet::default();
                list.files.iter().try_for_each(|(file, _)| files.add(file))?;
                files.add_tree(&list.tree.unwrap_or_default(), store).await?;
                Err((list.name, list.problem, files.finish()))
            }
            None => Ok(item.file.as_ref().map(identity)),
        };
        let position = self.shows_position.then_some(index);
        let key = hash(&(self.hash, position, item.name(index, &self.layout), &item.values, input))?;

        match self.occurrences.get(index) {
            None => Some(key),
            Some(occurrence) => hash(&(key, occurrence)),
        }
    }
}

fn hash(value: &impl Serialize) -> Option<[u8; 32]> {
    Some(blake3::hash(&postcard::to_vec(value).ok()?).into())
}

fn identity(content: &Content) -> (u64, ChunkHash) {
    match content {
        Content::Inline(bytes) => (content.size(), blake3::hash(bytes).into()),
        Content::Stored { len, hash } => (*len, *hash),
    }
}

/// The hashes of some files, directories and links, in any order.
#[derive(Default)]
struct FileSet(Vec<[u8; 32]>);

impl FileSet {
    fn add(&mut self, file: &NamedFile) -> Option<()> {
        let (len, root) = identity(&file.content);
        let file = NamedFile { content: Content::Stored { len, hash: root }, ..file.clone() };
        hash(&TreeEntry::File(file, 0)).map(|hash| self.0.push(hash))
    }

    async fn add_tree(&mut self, tree: &Content, store: &dyn ChunkStore) -> Option<()> {
        let mut entries = read_tree(tree, store);
        while let Some(entry) = entries.try_next().await.ok()? {
            match entry {
                TreeEntry::File(file, _) => self.add(&file)?,
                other => self.0.push(hash(&other)?),
            }
        }
        Some(())
    }

    /// Adds the files for `{inputs}`, which are listed in the order in which their items have ended.
    async fn add_inputs(&mut self, list: &Content, store: &dyn ChunkStore) -> Option<()> {
        let mut is_complete = true;
        visit_inputs(list, store, |file| is_complete &= self.add(&file).is_some()).await.ok()?;
        is_complete.then_some(())
    }

    fn finish(mut self) -> [u8; 32] {
        self.0.shared_sort();
        Hasher::new().update(self.0.as_flattened()).finalize().into()
    }
}
