//! Decides which runs count as runs of the same batch.

use std::path::{self, PathBuf};

use blake3::Hasher;
use serde::Serialize;

use super::{Definition, Origin};
use crate::form::BatchForm;
use crate::staging::source::SourceOptions;

fn add(digest: &mut Hasher, value: impl Serialize) {
    digest.update(&postcard::to_extend(&value, Vec::new()).unwrap_or_default());
}

/// Returns the absolute path of the directory or the file that has the items.
fn source_path(options: &SourceOptions) -> Option<PathBuf> {
    let path = path::absolute(options.each.as_ref().or(options.text_file())?).ok()?;
    Some(path.components().collect())
}

impl Definition {
    pub(super) fn source_options(&self, form: &BatchForm) -> SourceOptions {
        match &self.origin {
            Origin::Flags(_, options) => (**options).clone(),
            _ => SourceOptions::of(form, &self.directory),
        }
    }

    /// Returns the hash that is equal for the runs whose results supersede each other completely: those of one batch file
    /// with the same parameters, or else of one command over one source. Another selection of items makes another batch,
    /// so that a partial rerun leaves the other results alone.
    ///
    /// The runs of a schedule, a queue or a pipe add to each other, and have no identity.
    pub(super) fn identity(&self, has_access: bool) -> Option<[u8; 16]> {
        let forms = || self.form.steps.values().chain([&self.form]);
        if self.form.every.is_some()
            || self.form.open
            || (has_access && forms().any(|form| self.reads_pipe(form)))
        {
            return None;
        }

        let mut digest = Hasher::new();
        for form in forms() {
            let options = self.source_options(form);
            if !options.include.is_empty() || !options.exclude.is_empty() {
                add(&mut digest, (&options.include, &options.exclude));
            }
            if self.file.is_none() {
                add(
                    &mut digest,
                    (source_path(&options).map(PathBuf::into_os_string), &options.range, &form.items),
                );
                add(
                    &mut digest,
                    (&form.command, &form.script, &form.params, &form.env, &form.stdout, &form.out_name),
                );
            }
            for name in &form.local.pass_env {
                add(&mut digest, std::env::var_os(name));
            }
        }

        if let Some((path, params)) = &self.file {
            add(&mut digest, (path.as_os_str(), params, &self.form.env));
        }
        if let Origin::Flags(words, _) = &self.origin {
            add(&mut digest, words);
        }
        let hash = digest.finalize();
        Some(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    /// Returns a hash that stays equal while the author edits the batch: that of its file, or else of the current directory
    /// and the source of its items.
    pub(in crate::staging) fn lineage(&self) -> [u8; 32] {
        let paths = match &self.file {
            Some((path, _)) => [Some(path.clone()), None],
            None => [std::env::current_dir().ok(), source_path(&self.source_options(&self.form))],
        };

        let mut digest = Hasher::new();
        add(&mut digest, paths.map(|path| path.map(PathBuf::into_os_string)));
        digest.finalize().into()
    }
}
