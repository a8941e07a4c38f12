//! A batch or step that is ready to be sent, and the checks of a dry run.

use std::fs::File;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use phalanx_batch::internal::{Spec, origin_of};
use phalanx_batch::{BatchError, Batches};
use phalanx_jobs::items::{BatchId, Command, Item, Word};

use super::dependencies::Dependency;
use super::in_place::Marker;
use super::source::{Source, input_path};
use super::stream::ItemStream;
use super::uploads::UploadPlan;
use super::warnings::WarningSink;
use crate::compat::warn_of_lost_links;
use crate::error::{invalid, storage_error, unreadable};
use crate::text::escape;

/// A batch, or one step of a pipeline, that is ready to be sent.
pub struct Part {
    pub id: BatchId,
    pub spec: Spec,
    pub command: Command,
    pub uploads: UploadPlan,
    pub source: Source,
    /// The items that a pipe has yet to deliver, which are added while the batch runs.
    pub stream: Option<ItemStream>,

    /// Whether the items come from files on this machine.
    pub is_local: bool,
    /// The files and directories on this machine that the batch reads, and that no result may replace.
    pub inputs: Vec<PathBuf>,
    /// The local file that the first item's value names, if the batch does not send it.
    pub unsent_input: Option<PathBuf>,
    pub dependencies: Vec<Dependency>,
    /// The marker of an in-place batch, which all steps share.
    pub marker: Option<Arc<Marker>>,
}

impl Part {
    /// Creates a part without local files.
    pub fn new(id: BatchId, spec: Spec, command: Command, source: Source) -> Self {
        Self {
            id,
            spec,
            command,
            source,
            uploads: UploadPlan::default(),
            is_local: false,
            stream: None,
            inputs: Vec::new(),
            unsent_input: None,
            dependencies: Vec::new(),
            marker: None,
        }
    }

    /// Changes the command, and also its copy in the spec, which lists the uploads.
    pub(super) fn edit_command(&mut self, edit: impl Fn(&mut Command)) -> Result<(), BatchError> {
        let mut stored = self.spec.command().unwrap_or_default();
        edit(&mut stored);
        edit(&mut self.command);
        self.spec.template = postcard::to_vec(&stored).map_err(storage_error)?.into();
        Ok(())
    }

    /// Asks the cluster whether it would accept the batch.
    pub async fn check(&self, batches: &Batches, warnings: &WarningSink) -> Result<(), BatchError> {
        warn_of_lost_links(batches, &self.spec, warnings).await;
        warnings.report_all(&batches.check(self.spec.clone()).await?);
        Ok(())
    }

    /// Reads and checks all items without sending them. Calls `visit` with each item and its index.
    pub async fn visit_items<E: From<BatchError>>(
        self,
        is_open: bool,
        mut visit: impl FnMut(&Spec, &Command, u64, &Item) -> Result<(), E>,
    ) -> Result<(), E> {
        let Self { spec, command, mut source, marker, .. } = self;
        let mut count = 0;
        while let Some(page) = source.pages.next().await? {
            for mut item in (0..).map_while(|offset| page.get(offset)) {
                if let Some(root) = &source.root {
                    let path = input_path(root, &item);
                    let metadata = File::open(&path).and_then(|file| file.metadata());
                    let metadata = metadata.map_err(|error| invalid(unreadable(&path, &error)))?;
                    if marker.is_some() {
                        item.set_origins(vec![origin_of(0, &path, &metadata)]).map_err(invalid)?;
                    }
                }
                visit(&spec, &command, count, &item)?;
                count += 1;
            }
        }
        if count == 0 {
            refuse_empty(&spec, is_open)?;
        }
        Ok(())
    }
}

/// Returns the error for a source without items, unless the items of this batch arrive later.
pub fn refuse_empty(spec: &Spec, is_open: bool) -> Result<(), BatchError> {
    Err(invalid(match &spec.step {
        _ if spec.receives_items() => return Ok(()),
        Some(step) => format!("the input of step {} has no items, so nothing was submitted", step.name),
        None if is_open => return Ok(()),
        None => "the input has no items, so nothing was submitted; check the source and any patterns, or \
                 use --open for an empty queue"
            .to_owned(),
    }))
}

/// Makes the working directory of a command without uploads absolute.
pub fn resolve_directory(part: &mut Part) -> Result<(), BatchError> {
    let path = path::absolute(part.command.directory.as_deref().unwrap_or(".")).ok();
    let problem = "the current directory is missing, or its path is not UTF-8: give an absolute --cwd";
    let path = path.as_deref().and_then(Path::to_str).ok_or_else(|| invalid(problem))?;
    part.edit_command(|command| command.directory = Some(path.to_owned()))
}

/// Returns the program and the arguments of an item. Fails if a worker would refuse the name of its `stdout` file.
pub fn expand_command(
    spec: &Spec,
    command: &Command,
    index: u64,
    item: &Item,
) -> Result<Vec<Vec<u8>>, BatchError> {
    let layout = spec.layout();
    let expand = |word: &Word| word.expand(index, item, &layout, b".");
    if let Some(name) = &command.stdout_file {
        check_file_name(index, &name.expand_name(index, item, &layout))?;
    }
    Ok(command.words.iter().map(expand).collect())
}

/// Checks the name of an item's `--stdout` file, by the rules of the workers.
fn check_file_name(index: u64, path: &[u8]) -> Result<(), BatchError> {
    let path = path.strip_prefix(b"./").unwrap_or(path);
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= 255;
    if path.len() < 4_096 && path.split(|byte| *byte == b'/').all(is_name) {
        return Ok(());
    }
    Err(invalid(format!(
        "item {} would fail, because its --stdout name '{}' is not a valid relative path; use {{/}} or {{#}}",
        index + 1,
        escape::bytes(path)
    )))
}
