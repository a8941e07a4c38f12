//! Decides which runs count as runs of the same batch.

use std::os::unix::fs::MetadataExt;
use std::path::{self, PathBuf};

use blake3::Hasher;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{CacheSalt, InputRoot, Items, Provenance, Strict, TICK_VARIABLE};
use phalanx_jobs::items::TreeEntry;
use serde::Serialize;

use super::{Definition, Origin};
use crate::form::BatchForm;
use crate::staging::part::Part;
use crate::staging::source::{SourceOptions, input_path};

fn add(digest: &mut Hasher, value: impl Serialize) {
    digest.update(&postcard::to_vec(&value).unwrap_or_default());
}

fn shortened(digest: &Hasher) -> [u8; 16] {
    let hash = digest.finalize();
    std::array::from_fn(|at| hash.as_bytes()[at])
}

/// Adds everything that determines the results of a batch or step. An input file counts by its size and its times.
async fn add_work(digest: &mut Hasher, part: &mut Part) -> Result<(), BatchError> {
    let Part { spec, command, uploads, source, dependencies, .. } = part;
    add(digest, (&*command, spec.layout(), &spec.columns, &spec.secrets, &spec.selector, &source.objects));
    add(digest, spec.step.as_ref().map(|step| (&step.name, &step.each, &step.after)));
    add(digest, (spec.has::<Strict>(), spec.is_temporary(), spec.fields.get::<CacheSalt>().ok()));
    add(
        digest,
        (&spec.needs, spec.retries, spec.timeout, spec.max_running, spec.max_failures, spec.priority),
    );

    // A batch cannot save in a directory that has been deleted and created again.
    let out = spec.route().results.path();
    add(
        digest,
        (&out, out.as_ref().and_then(|out| out.metadata().ok()).map(|it| (it.ino(), it.created().ok()))),
    );
    add(digest, Vec::from_iter(dependencies.iter().map(|dependency| dependency.content)));
    for entry in uploads.trees.iter().flatten() {
        match entry {
            TreeEntry::File(file, _) => add(digest, (&file.path, file.is_executable, file.content.token())),
            other => add(digest, other),
        }
    }

    let pages = source.read_ahead().await?;
    let mut files = source.file_columns.as_ref().map(|columns| columns.paths(&pages)).unwrap_or_default();
    let root = source.root.clone().or(spec.has::<InputRoot>().then(PathBuf::new));
    for page in &pages {
        let Items::List(items) = page else {
            add(digest, page);
            continue;
        };
        for item in items {
            add(digest, &item.values);
            files.extend(root.as_ref().map(|root| input_path(root, item)));
        }
    }

    for path in files {
        add(
            digest,
            path.metadata()
                .ok()
                .map(|it| (it.len(), it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec())),
        );
    }
    Ok(())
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
    /// The runs of a queue, a pipe and most schedules add to each other, and have no identity.
    pub(in crate::staging) fn identity(&self, has_access: bool) -> Option<[u8; 16]> {
        let forms = || self.form.steps.values().chain([&self.form]);
        if (self.form.every.is_some() && !self.has_complete_runs())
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
        Some(shortened(&digest))
    }

    /// Returns whether each run of the schedule has the results of all files in a directory, and none that are named after its
    /// tick.
    fn has_complete_runs(&self) -> bool {
        let forms = || self.form.steps.values().chain([&self.form]);
        let has_directory = |form: &BatchForm| {
            let options = self.source_options(form);
            options.each.is_some() && !options.no_copy
        };
        let words = match &self.origin {
            Origin::Flags(words, _) => &words[..],
            _ => &[],
        };

        let texts = forms().flat_map(|form| form.command.iter().chain(&form.script).chain(form.env.values()));
        let mut texts = texts.map(String::as_str).chain(words.iter().filter_map(|word| word.to_str()));
        self.lists_at_each_tick()
            && forms().any(has_directory)
            && !texts.any(|text| text.contains(TICK_VARIABLE))
    }

    /// Returns the hashes by which a repetition of the command recognizes this batch. Reads all items into memory.
    pub async fn provenance(&self, parts: &mut [Part]) -> Result<Provenance, BatchError> {
        let mut source = Hasher::new();
        add(&mut source, (self.lineage(), self.form.open));
        if self.file.is_none() {
            add(&mut source, (self.source_options(&self.form).range, self.reads_pipe(&self.form)));
        }

        let mut work = Hasher::new();
        add(&mut work, (&self.form.edition, &self.form.out));
        for form in self.form.steps.values().chain([&self.form]) {
            add(&mut work, (&form.retry_delay, form.max_memory));
        }
        for part in parts {
            add_work(&mut work, part).await?;
        }
        Ok(Provenance { source: shortened(&source), work: shortened(&work) })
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
