//! Describes the results of the steps for which a step has waited.

use bytes::Bytes;
use futures_util::TryStreamExt;
use phalanx_base::planted;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, Content, ContentWriter, NamedFile};

use super::outputs::Outputs;
use crate::catalog::{Catalog, Stored};
use crate::model::error::BatchError;
use crate::model::flow::SourceOrder;
use crate::model::{BatchState, Spec, Step};

impl Catalog {
    /// Sorts some `after` steps, so that each is before those on which it depends, even indirectly.
    fn latest_first<'a>(
        &self,
        step: &Step,
        mut names: Vec<&'a String>,
    ) -> Result<Vec<&'a String>, BatchError> {
        let mut level: SortedSet<_> = step.after.iter().cloned().collect();
        for _ in 0..step.count {
            for name in std::mem::take(&mut level) {
                level.extend(
                    self.get(step.id_of(&name))?.root.spec.step.iter().flat_map(Step::upstream).cloned(),
                );
            }
            names.shared_sort_by_key(|name| level.contains(*name));
        }
        Ok(names)
    }

    /// Stores the list of the files of the `after` steps, if the step's command reads them.
    pub(super) async fn list_inputs(
        &self,
        id: BatchId,
        stored: &Stored,
    ) -> Result<Option<(u64, ChunkHash)>, BatchError> {
        let spec = &stored.root.spec;
        let Some(step) = &spec.step else { return Ok(None) };
        if !reads_inputs(spec) {
            return Ok(None);
        }

        // A writer's error does not say whether it is temporary, so full or failing disks are detected here.
        let area = spec.group_id(id);
        let set = spec.data_set.as_deref();
        self.0.files.check(set).await?;

        let store = self.0.files.store(area, set);
        let is_ordered = spec.has::<SourceOrder>();
        let mut list =
            InputList { store: &*store, writer: ContentWriter::new(&*store), next_age: 0, is_ordered };
        for name in self.latest_first(step, spec.awaited_steps())? {
            let source = step.id_of(name);
            list.add_step(name, Outputs::new(self, source, &*self.get(source)?)).await?;
        }

        Ok(Some(match list.writer.finish().await.map_err(BatchError::unavailable)? {
            Content::Stored { len, hash } => (len, hash),
            Content::Inline(bytes) => {
                let stored = (bytes.len() as u64, blake3::hash(&bytes).into());
                self.0.files.put(area, set, bytes).await.map(|()| stored)?
            }
        }))
    }

    /// Returns a digest of the executions that have produced the results of the `after` steps, if the step does not read
    /// their files. Such a step depends on their side effects, so it must run again whenever one of them has.
    pub(crate) async fn side_effects(&self, spec: &Spec) -> Result<Option<u128>, BatchError> {
        let awaited = spec.awaited_steps();
        let Some(step) = &spec.step else { return Ok(None) };
        if awaited.is_empty() || reads_inputs(spec) || planted!("cache-ignores-after") {
            return Ok(None);
        }

        // A sum does not depend on the order of the results.
        let mut sum = 0_u128;
        for source in awaited.into_iter().map(|name| step.id_of(name)) {
            let upstream = self.get(source)?;
            if upstream.entry.state() != BatchState::Succeeded {
                return Err(BatchError::unavailable(
                    "this node does not have all results of an earlier step yet",
                ));
            }

            let mut outputs = Outputs::new(self, source, &upstream);
            while let Some(results) = outputs.next_successes().await? {
                sum = results.iter().map(|result| result.execution(source).0).fold(sum, u128::wrapping_add);
            }
        }
        Ok(Some(sum))
    }
}

fn reads_inputs(spec: &Spec) -> bool {
    spec.command().is_some_and(|command| command.reads_inputs())
}

/// The list of the entries below `{inputs}`, while it is written.
struct InputList<'a> {
    store: &'a dyn ChunkStore,
    writer: ContentWriter<'a>,
    /// An age above those of all files so far.
    next_age: u32,
    /// Whether each step also gets a file with its paths in the order of the source.
    is_ordered: bool,
}

impl InputList<'_> {
    async fn add_step(&mut self, name: &str, mut outputs: Outputs<'_>) -> Result<(), BatchError> {
        let below = |path: &[u8]| Bytes::from([name.as_bytes(), b"/", path].concat());
        let first_age = self.next_age;
        let mut directories = SortedSet::new();
        let mut ranked = SortedMap::new();
        self.add(NamedFile::directory(name.as_bytes()), 0).await?;

        while let Some(results) = outputs.next_successes().await? {
            for result in results {
                let index = result.index;
                directories.extend(outputs.empty_directories(&result).await?);

                let mut paths = Vec::new();
                let mut files = outputs.files(result).await?;
                while let Some((file, age)) = files.try_next().await? {
                    let path = below(&file.path);
                    let age = first_age.saturating_add(age);
                    self.next_age = self.next_age.max(age.saturating_add(1));
                    paths.extend(self.is_ordered.then(|| path.clone()));
                    self.add(NamedFile { path, ..file }, age).await?;
                }
                drop(files);

                if self.is_ordered {
                    ranked.insert((outputs.rank(index).await?, index), paths);
                }
            }
        }

        for path in directories {
            self.add(NamedFile::directory(&below(&path)), 0).await?;
        }
        if self.is_ordered {
            self.add_ordered_list(name, ranked.into_values().flatten().collect()).await?;
        }
        Ok(())
    }

    /// Adds a file with one path on each line. If a path has a line break, the file is absent, so that reading it fails.
    async fn add_ordered_list(&mut self, step: &str, paths: Vec<Bytes>) -> Result<(), BatchError> {
        if paths.iter().any(|path| path.contains(&b'\n')) {
            return Ok(());
        }

        let text = Vec::from_iter(paths.iter().flat_map(|path| path.iter().chain(b"\n")).copied());
        let content = Content::write(self.store, &text).await.map_err(BatchError::unavailable)?;
        self.add(NamedFile { path: format!("{step}.list").into(), is_executable: false, content }, 0).await
    }

    /// Appends a file and its age. A worker of 0.1.13 ignores the age.
    async fn add(&mut self, file: NamedFile, age: u32) -> Result<(), BatchError> {
        let entry = postcard::to_vec(&(file, age)).map_err(BatchError::invalid)?;
        let entry = [&(entry.len() as u32).to_le_bytes()[..], &entry].concat();
        self.writer.write(&entry).await.map_err(BatchError::unavailable)
    }
}
