//! The settings of a batch that concern this machine. The cluster does not store them, so a handle keeps its builder's.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_batch::BatchError;

use crate::error::invalid;
use crate::staging::definition::Definition;
use crate::staging::directory::is_same_directory;
use crate::staging::part::Part;
use crate::staging::source::SourceOptions;
use crate::staging::warnings::WarningSink;

/// The number of warnings that a handle keeps. The builder's handler receives all of them.
const WARNINGS_MAX: usize = 100;

pub(super) struct LocalSettings {
    /// The directory to which the paths of uploads are relative.
    pub(super) directory: PathBuf,
    /// The directory of the first items, the rules that select its files, and the receiver of warnings.
    pub(super) source: SourceOptions,
    /// The directories whose files are the items of a pipeline's steps.
    pub(super) step_inputs: Vec<PathBuf>,
    /// The files and directories that no result may replace.
    pub(super) inputs: Vec<PathBuf>,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl LocalSettings {
    pub(super) fn of(definition: &Definition, parts: &[Part]) -> Self {
        let Definition { form, directory, .. } = definition;
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let (kept, handler) = (warnings.clone(), definition.warnings.clone());
        let sink = WarningSink::new(move |text| {
            handler.report(text);
            let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            if kept.len() < WARNINGS_MAX {
                kept.push(text.to_owned());
            }
        });
        // Only `each` applies to later additions, because the other sources were read completely.
        let mut source = match form.local.each {
            Some(_) => SourceOptions::of(form, directory),
            None => SourceOptions::default(),
        };
        source.warnings = sink.strict(form.strict);
        Self {
            directory: directory.clone(),
            source,
            step_inputs: definition.step_inputs(),
            inputs: parts.iter().flat_map(|part| part.inputs.clone()).collect(),
            warnings,
        }
    }

    /// Returns the warnings about the files that were sent after the submission.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Refuses the directory of the inputs as the output directory.
    pub(super) fn check_output(&self, output: &Path) -> Result<(), BatchError> {
        let inputs = self.source.each.as_ref().and_then(|path| path.canonicalize().ok());
        if let Some(inputs) = inputs
            && output.canonicalize().is_ok_and(|output| is_same_directory(&inputs, &output))
        {
            let output = output.display();
            return Err(invalid(format!(
                "results would replace their inputs in {output}: use another directory"
            )));
        }
        Ok(())
    }
}
