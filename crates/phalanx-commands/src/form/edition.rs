//! Resolves an edition to explicit settings of the spec. No scheduler or worker knows about editions.

use phalanx_base::fields::FieldError;
use phalanx_base::planted;
use phalanx_batch::internal::{Items, SideDirectory, SourceOrder, Spec, TrackedOutput};
use phalanx_jobs::items::{Command, Feed, Inheritance, Piece, ValueNames};

use super::placeholders::parse_range;
use super::{BatchForm, FormError};

pub(crate) const FIRST_EDITION: u32 = 2027;

/// The newest edition, which `phalanx run` uses.
pub const EDITION: u32 = 2028;

/// The directories that change although a project's code does not.
const EXCLUDED_UPLOADS: [&str; 2] = [".git", "__pycache__"];

impl BatchForm {
    pub(crate) fn has_edition(&self) -> bool {
        self.edition.is_some()
    }

    /// Returns whether the rules of the edition 2028 apply.
    #[must_use]
    pub fn has_edition_2028(&self) -> bool {
        self.edition >= Some(2028)
    }

    pub(super) fn check_edition(&self) -> Result<(), FormError> {
        match self.edition {
            None | Some(FIRST_EDITION..=EDITION) => Ok(()),
            Some(other) => Err(FormError::new(
                "edition",
                format!("{other} is unknown: use {EDITION}, or upgrade Phalanx"),
            )),
        }
    }

    /// Returns the patterns of the paths that are not sent from an uploaded or shared directory.
    pub(crate) fn upload_exclusions(&self) -> Vec<String> {
        let mut patterns = self.local.upload_exclude.clone();
        if self.has_edition() && !planted!("uploads-include-git") {
            patterns.extend(EXCLUDED_UPLOADS.map(String::from));
        }
        patterns
    }

    /// Adds the edition's settings to the spec of this batch or step.
    pub(crate) fn resolve_edition(
        &self,
        spec: &mut Spec,
        names: ValueNames,
        output: TrackedOutput,
    ) -> Result<(), FieldError> {
        if !planted!("names-by-position") {
            spec.fields.set(&names)?;
        }
        spec.fields.set(&SourceOrder)?;
        spec.fields.set(&output)?;
        if self.has_edition_2028() {
            spec.fields.set(&SideDirectory { path: None })?;
        }

        // The locale is the submitter's, and part of the command.
        spec.fields.set(&Inheritance {
            directory: planted!("items-share-the-directory"),
            umask: planted!("items-inherit-the-umask"),
            search_paths: true,
            locale: false,
            other_variables: planted!("items-inherit-all-variables"),
        })
    }

    /// Returns the note for a pipeline without an edition, unless the edition would change neither its files nor its directory.
    pub(crate) fn edition_note(&self, specs: &[&Spec], runs_here: bool) -> Option<String> {
        if self.has_edition() || self.steps.is_empty() {
            return None;
        }

        let is_unsaved = |spec: &&Spec| !spec.is_temporary() && !spec.is_final(specs.iter().copied());
        let is_numbered = |step: &Self| {
            step.out_name.is_none() && !matches!(step.source_key(), None | Some("each" | "each-item"))
        };
        let would_change = runs_here || specs.iter().any(is_unsaved) || self.steps.values().any(is_numbered);
        would_change.then(|| format!(
            "this pipeline's results can depend on where it runs, and on the cache; with `edition = {EDITION}` at the \
             top of its file, they do not"
        ))
    }

    /// Refuses the item's number in a step whose items are numbered as they arrive.
    pub(crate) fn check_numbering(&self, spec: &Spec, command: &Command) -> Result<(), FormError> {
        let layout = spec.layout();
        let is_by_arrival = self.each.is_some() && self.join.is_empty() && layout.feed != Feed::Line;
        if is_by_arrival && layout.hides_position && layout.shows_position(command) {
            let problem = "{#} and PHALANX_INDEX differ between runs, because this step numbers its items as they \
                           arrive: use {} or {out}";
            return Err(FormError::new(if self.script.is_some() { "script" } else { "command" }, problem));
        }
        Ok(())
    }

    /// Returns the rules for the names of this step's results. `upstream` is the step that it takes its items from, with
    /// whether that step's items are files.
    pub(crate) fn value_names(&self, range: Option<&str>, upstream: Option<(&Spec, bool)>) -> ValueNames {
        let are_inherited = self.feed() == Feed::Item
            && upstream.is_some_and(|(spec, has_files)| is_named_by_values(spec, has_files));
        let digits = if planted!("numbers-are-not-padded") { 0 } else { range.map_or(0, digits) };
        ValueNames { digits, are_inherited }
    }
}

fn is_named_by_values(spec: &Spec, has_files: bool) -> bool {
    let layout = spec.layout();
    let command = spec.command().unwrap_or_default();
    let is_named_by_stdout =
        command.stdout_file.is_some() && !command.pieces().any(|it| matches!(it, Piece::Out(_)));
    if layout.out_name.is_some() || layout.input_root.is_some() || is_named_by_stdout {
        return false;
    }

    match layout.feed {
        Feed::File => !has_files,
        Feed::Item => layout.value_names.is_some_and(|names| names.are_inherited),
        Feed::Line => true,
    }
}

/// Returns the number of digits of a range's greatest number.
fn digits(range: &str) -> u8 {
    let Ok(Items::Range { first, step, count, .. }) = parse_range(range) else { return 0 };
    let last = i128::from(first) + i128::from(step) * i128::from(count - 1);
    last.max(first.into()).max(1).ilog10() as u8 + 1
}
