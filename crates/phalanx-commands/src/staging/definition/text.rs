//! Stores a definition with its batch, so that it can be printed as a batch file.

use std::path::{self, PathBuf};

use phalanx_base::fields::{FIELDS_BYTES_MAX, encoded_len};
use phalanx_batch::internal::{DefinitionText, Spec};

use super::{Definition, Origin};
use crate::form::BatchForm;
use crate::staging::part::Part;
use crate::staging::source::LIST;
use crate::text::escape;

/// The limit on a spec with its text and without its command. The cluster adds further fields to a spec.
const SPEC_BYTES_MAX: usize = FIELDS_BYTES_MAX - (2 << 10);

/// The limit on the texts of all steps.
const TOTAL_BYTES_MAX: usize = 32 << 10;

impl Definition {
    /// Gives each part its share of the batch file, unless no file of a permitted size can express the definition.
    pub(super) fn attach_text(&self, parts: &mut [Part]) {
        let specs = self.specs_with_text(parts).unwrap_or_default();
        for (part, spec) in parts.iter_mut().zip(specs) {
            part.spec = spec;
        }
    }

    fn specs_with_text(&self, parts: &[Part]) -> Option<Vec<Spec>> {
        let count = |form: &BatchForm| form.items.as_ref().map_or(0, Vec::len);
        if self.form.steps.values().chain([&self.form]).any(|form| count(form) > SPEC_BYTES_MAX) {
            return None;
        }

        let form = self.file_form()?;
        let mut text = self.heading() + &form.write()?;
        let mut specs = Vec::new();
        let mut total = 0;
        for Part { spec, .. } in parts {
            if let Some(step) = &spec.step {
                text += &form.write_step(&step.name)?;
            }
            total += text.len();

            let mut spec = spec.clone();
            spec.fields.set(&DefinitionText(std::mem::take(&mut text))).ok()?;
            if total > TOTAL_BYTES_MAX
                || encoded_len(&spec).saturating_sub(spec.template.len()) > SPEC_BYTES_MAX
            {
                return None;
            }
            specs.push(spec);
        }
        Some(specs)
    }

    /// Returns the comment that names the directory to which the paths are relative, if the definition has any.
    fn heading(&self) -> String {
        let has_files = |form: &BatchForm| form.local.is_used() || !form.requirements.is_empty();
        let has_source = matches!(&self.origin, Origin::Flags(_, source) if source.is_local());
        match path::absolute(self.directory.join(".")) {
            Ok(directory) if has_source || self.form.steps.values().chain([&self.form]).any(has_files) => {
                let directory = PathBuf::from_iter(directory.components());
                format!("# Paths are relative to {}\n", escape::line(&directory.to_string_lossy()))
            }
            _ => String::new(),
        }
    }

    /// Returns the form that means the same in a batch file, if there is one.
    fn file_form(&self) -> Option<BatchForm> {
        let mut form = self.form.clone();
        match &self.origin {
            Origin::File(_) | Origin::Program => {}
            // In a request, the separator of lists is an ordinary argument.
            Origin::Request => {
                if form.steps.values().chain([&form]).flat_map(|it| &it.command).any(|word| word == LIST) {
                    return None;
                }
            }
            Origin::Flags(words, source) => {
                form.command =
                    words.iter().map(|word| word.clone().into_string().ok()).collect::<Option<_>>()?;
                source.fill(&mut form);

                let has_items = source.is_given() || form.command.iter().any(|word| word == LIST);
                if !has_items && !form.open && form.every.is_none() {
                    form.local.lines = Some("-".into());
                }
            }
        }
        Some(form)
    }
}
