//! Reports what a definition's cache keys do not cover.

use std::collections::BTreeSet;

use phalanx_batch::BatchError;

use super::Definition;
use crate::error::invalid;
use crate::form::{BatchForm, FormError};
use crate::staging::part::Part;
use crate::staging::untracked_files::{self, Declarations, describe};

impl Definition {
    /// Refuses the settings of the cache that would have no effect, or a misleading one.
    pub(super) fn check_cache_keys(&self, steps: &[(String, BatchForm)]) -> Result<(), FormError> {
        if self.form.refresh && !self.form.uses_cache() {
            return Err(FormError::new("refresh", "the batch does not use the cache: add --cache"));
        }

        let has_dependencies =
            |form: &BatchForm| form.cache_salt().is_some() && !form.local.depends.is_empty();
        if self.form.every.is_some()
            && let Some((name, _)) = steps.iter().find(|(_, form)| has_dependencies(form))
        {
            let problem = "a schedule cannot read these paths again at each tick: turn the cache off";
            return Err(FormError::new("depends", problem).in_step(name));
        }
        Ok(())
    }

    /// Reports the paths that the cache does not track. Under an edition, a path that is passed to the items causes a
    /// warning instead of a note.
    pub(super) async fn report_untracked(
        &self,
        steps: &[(String, BatchForm)],
        parts: &mut [Part],
        has_access: bool,
    ) -> Result<(), BatchError> {
        let mut noted = BTreeSet::new();
        let mut warned = BTreeSet::new();
        let mut is_strict = false;
        let mut drops_variables = false;

        for (at, (_, form)) in steps.iter().enumerate() {
            let Part { spec, command, source, .. } = &mut parts[at];
            if !spec.is_cached() || command.image.is_some() {
                continue;
            }
            drops_variables |= !spec.inheritance().other_variables;

            let declarations = Declarations::of(form, &self.directory, has_access);
            if !(form.has_edition() && has_access)
                && let Some(text) =
                    untracked_files::warning(spec, &command.words, source, &declarations).await?
            {
                // Without access, an item such as `/products/17` only looks like a path, and 0.1.14 has accepted it.
                let is_strict = form.strict && (has_access || form.has_edition());
                self.warnings.strict(is_strict).input(&text).map_err(invalid)?;
            }
            if !has_access {
                continue;
            }

            // A step that prints the items of this one may list the files of a directory.
            let lister = steps.iter().position(|(name, _)| form.each_line.as_ref() == Some(name));
            for at in lister.into_iter().chain([at]) {
                let paths =
                    declarations.untracked_of(&mut parts[at], &steps[at].1, form.has_edition()).await?;
                is_strict |= form.strict && !paths.is_empty();
                if form.has_edition() && !phalanx_base::planted!("untracked-paths-pass") {
                    warned.extend(paths)
                } else {
                    noted.extend(paths)
                }
            }
            noted.extend(form.env.values().flat_map(|value| declarations.untracked_in(value)));
            if let Some(stream) = &mut parts[at].stream {
                stream.check = Some((declarations, self.warnings.strict(form.strict)));
            }
        }

        if !warned.is_empty() {
            self.warnings.strict(is_strict).input(&describe(&warned)).map_err(invalid)?;
        }
        noted.retain(|path| !warned.contains(path));

        let mut note = Vec::from_iter((!noted.is_empty()).then(|| describe(&noted)));
        if drops_variables {
            note.push("items get only the search paths and the locale from the environment: pass more with --env NAME".to_owned());
        }
        if !note.is_empty() {
            self.warnings.note(&note.join("; "));
        }
        Ok(())
    }
}
