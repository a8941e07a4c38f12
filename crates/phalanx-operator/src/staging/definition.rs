//! Turns a batch file, the flags of `phalanx batch run` or a builder into batches that are ready to be submitted.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use phalanx::BatchError;
use phalanx_batch::internal::{InputRoot, Items, Spec, StepPlan, plan_pipeline};
use phalanx_jobs::items::{BatchId, ChunkStore, Command, Item, Piece};

use super::error::{invalid, unreadable};
use super::missing_inputs;
use super::part::{Part, resolve_directory};
use super::source::{LIST, Source, SourceOptions, check_separators};
use super::uploads::UploadPlan;
use super::warnings::WarningSink;
use crate::api::batches::{
    BATCH_FILE_BYTES_MAX, BatchFile, BatchForm, FormError, check_names, naming_step, pages,
};
use crate::forms::batch::{Values, spelling_warning};
use crate::forms::{escape, plural};

/// A batch, pipeline or schedule as its author wrote it.
#[derive(Default)]
pub struct Definition {
    pub form: BatchForm,
    /// The directory to which the paths in the form are relative.
    pub directory: PathBuf,
    /// Whether the command starts its own workers, which isolate cached items as a local run does.
    pub has_hosts: bool,
    pub warnings: WarningSink,
    origin: Origin,
}

#[derive(Default)]
enum Origin {
    /// A Rust program has filled the form.
    #[default]
    Program,
    File(BatchFile),
    /// The command and the source of items, which the form then lacks.
    Flags(Vec<OsString>, Box<SourceOptions>),
}

/// Returns whether one of the texts refers to a column by a name that cannot be a position.
fn names_column<'a>(texts: impl Iterator<Item = &'a [u8]>, columns: &[String]) -> bool {
    let is_name =
        |name: &&String| !name.is_empty() && !name.parse().is_ok_and(|at: usize| at <= columns.len());
    let mut texts = texts.map(String::from_utf8_lossy);
    texts.any(|text| columns.iter().filter(is_name).any(|name| text.contains(&format!("{{{name}}}"))))
}

/// Warns of a command that is valid, but probably not what its author means.
fn warn_of_mistakes(
    form: &BatchForm,
    (words, command): (&[&[u8]], &Command),
    source: &Source,
    values: Values<'_>,
    warnings: &WarningSink,
) -> Result<(), FormError> {
    let (key, input) = if form.script.is_some() { ("script", "$in") } else { ("command", "{in}") };
    let ignores_file = source.root.is_some() && !command.pieces().any(|piece| *piece == Piece::In);
    let texts = [
        ignores_file.then(|| format!("the {key} does not use {input}, the file's path on the worker")),
        words.iter().find_map(|word| spelling_warning(word, values)),
        form.script_warning(&source.columns).or_else(|| form.unread_item_warning(values)),
        (form.retry_delay.is_some() && form.retries.is_none() && form.max_memory.is_none())
            .then(|| "failed items do not run again: add --retries to --retry-delay".to_owned()),
    ];
    texts.iter().flatten().try_for_each(|text| warnings.input(text)).map_err(|it| FormError::new(key, it))?;
    let settings = form.env.values().chain(&form.stdout).chain(&form.out_name).map(String::as_bytes);
    let mut names =
        command.environment.keys().filter(|it| !form.env.contains_key(*it)).chain(&form.local.file_columns);
    let uses_header = names_column(words.iter().copied().chain(settings), &source.columns)
        || names.any(|name| source.columns.contains(name) && name.parse::<usize>().is_err());
    if !form.columns.is_empty() || !uses_header {
        source.check_header(warnings).map_err(|error| FormError::new("csv", error))?;
    }
    Ok(())
}

/// Returns whether standard input is a pipe or a file.
fn is_input_redirected() -> bool {
    let metadata = io::stdin().as_fd().try_clone_to_owned().and_then(|input| File::from(input).metadata());
    metadata.is_ok_and(|metadata| metadata.is_file() || metadata.file_type().is_fifo())
}

impl Definition {
    /// Reads a batch file, or standard input if `path` is `-`. `params` overrides its parameters.
    pub fn read(path: &Path, params: &[(String, String)]) -> Result<Self, BatchError> {
        // Read one byte past the limit, so that an oversized file is refused instead of truncated.
        let (limit, mut bytes) = (BATCH_FILE_BYTES_MAX as u64 + 1, Vec::new());
        let (name, read) = match path.as_os_str() == "-" {
            true => ("standard input".into(), io::stdin().take(limit).read_to_end(&mut bytes)),
            false => (
                path.to_string_lossy(),
                File::open(path).and_then(|it| it.take(limit).read_to_end(&mut bytes)),
            ),
        };
        read.map_err(|error| invalid(unreadable(path, &error)))?;
        let directory = path.parent().unwrap_or(path).to_owned();
        Ok(Self { directory, ..Self::parse(&name, &bytes, params)? })
    }

    /// Parses a batch file whose paths are relative to the current directory. `name` appears in errors.
    pub fn parse(name: &str, bytes: &[u8], params: &[(String, String)]) -> Result<Self, BatchError> {
        let (form, file) = BatchFile::parse(name, bytes, params).map_err(invalid)?;
        Ok(Self { form, origin: Origin::File(file), ..Self::default() })
    }

    pub fn of_flags(form: BatchForm, words: Vec<OsString>, source: SourceOptions) -> Self {
        Self { form, origin: Origin::Flags(words, Box::new(source)), ..Self::default() }
    }

    /// Returns the usage error, with the line of the file or the name of the flag.
    pub fn locate(&self, error: &FormError) -> BatchError {
        match (&self.origin, &*error.key) {
            (Origin::File(file), _) => invalid(file.locate(error)),
            (Origin::Program, _) => invalid(error),
            (Origin::Flags(..), "" | "command") => invalid(&error.message),
            (Origin::Flags(..), _) => invalid(format!("--{error}")),
        }
    }

    /// Checks everything that needs no cluster, opens the sources of items, and hashes the uploads. Returns the
    /// batch, or the steps of the pipeline. No source reads the directory `out`. Hashing writes to `store`.
    pub async fn prepare(
        &self,
        name: &str,
        id: BatchId,
        out: Option<&Path>,
        store: &dyn ChunkStore,
    ) -> Result<Vec<Part>, BatchError> {
        let steps = self.form.plan().map_err(|error| self.locate(&error))?;
        let mut parts: Vec<Part> = Vec::new();
        for (step, form) in &steps {
            let upstream = steps.iter().zip(&parts).find(|((name, _), _)| form.each.as_ref() == Some(name));
            let pinned = super::requirements::pin(&self.directory, form, &self.warnings);
            let form = &pinned.map_err(|error| self.locate(&error.in_step(step)))?;
            let part = self.part((form, upstream.map(|(_, part)| &part.spec)), name, id, out, store).await;
            parts.push(part.map_err(|error| self.locate(&error.in_step(step)))?);
        }
        if self.form.steps.is_empty() {
            return self.check_names(parts).await;
        }
        let plan = |((name, form), part): (&(String, BatchForm), &Part)| StepPlan {
            name: name.clone(),
            after: form.after.clone(),
            each: form.each.clone(),
            spec: part.spec.clone(),
        };
        let batches =
            plan_pipeline(name, id, steps.iter().zip(&parts).map(plan).collect()).map_err(|error| {
                let step = steps.get(error.step).map_or("", |(name, _)| name);
                let key = if error.key == "name" { "" } else { error.key };
                self.locate(&FormError::new(key, error.message).in_step(step))
            })?;
        let link = |(part, (id, spec)): (Part, (BatchId, Spec))| Part { id, spec, ..part };
        self.check_names(parts.into_iter().zip(batches).map(link).collect()).await
    }

    /// Checks the output names that are known before any item runs.
    async fn check_names(&self, mut parts: Vec<Part>) -> Result<Vec<Part>, BatchError> {
        for at in 0..parts.len() {
            let specs: Vec<_> = parts.iter().map(|part| &part.spec).collect();
            let Some(first) = naming_step(&specs, at) else { continue };
            let (pages, source) = (parts[first].source.read_ahead().await?, &parts[first].source);
            let label = |index| {
                let mut items = pages.iter().flat_map(|page| (0..).map_while(|offset| page.get(offset)));
                let file = items.nth(index as usize).filter(|item| item.file.is_some());
                file.map_or_else(|| source.label(index), |item| escape::bytes(&item.values.concat()))
            };
            check_names(&parts[at].spec, &pages, label).map_err(|error| self.locate(&error))?;
        }
        Ok(parts)
    }

    async fn part(
        &self,
        (form, upstream): (&BatchForm, Option<&Spec>),
        name: &str,
        id: BatchId,
        out: Option<&Path>,
        store: &dyn ChunkStore,
    ) -> Result<Part, FormError> {
        let (words, mut arguments) = match &self.origin {
            Origin::Flags(words, source) => (words.clone(), (**source).clone()),
            Origin::File(_) | Origin::Program => {
                (form.command.iter().map(OsString::from).collect(), SourceOptions::of(form, &self.directory))
            }
        };
        check_separators(&words).map_err(|error| FormError::new("command", error))?;
        let warnings = &self.warnings.strict(form.strict);
        (arguments.output, arguments.warnings) = (out.map(Path::to_owned), warnings.clone());
        let (words, lists) =
            words.split_at(words.iter().position(|word| word == LIST).unwrap_or(words.len()));
        if form.script.is_some() && !words.is_empty() {
            return Err(FormError::new("script", "use a script or a command, not both"));
        }
        let mut source = self.source(form, upstream, &arguments, lists)?;
        let values = form.values(source.width, &source.columns, source.root.is_some());
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let command = form.template(&words, values)?;
        warn_of_mistakes(form, (&words, &command), &source, values, warnings)?;
        let mut spec = form.spec(name.to_owned(), &command, values)?;
        if let Some(root) = arguments.input_root() {
            spec.fields.set(&InputRoot(root)).map_err(|error| FormError::new("each", error))?;
        }
        if let Some(columns) = arguments.file_columns(&spec, &self.directory) {
            let pages = source
                .read_ahead()
                .await
                .map_err(|it| FormError::new(form.source_key().unwrap_or(""), it))?;
            let bytes = columns.check(&pages, |index| source.label(index), warnings);
            source.bytes = Some(bytes.map_err(|error| FormError::new("file-columns", error))?);
            source.file_columns = Some(columns);
        }
        let is_local = arguments.is_local() || source.file_columns.is_some();
        spec.cache_conflict().map_or(Ok(()), |problem| Err(FormError::new("cache", problem)))?;
        let uploads =
            UploadPlan::new(&self.directory, out, form, (&mut spec, &command), store, warnings).await?;
        let mut part = Part { id, spec, command, uploads, source, is_local };
        if self.has_hosts && form.dir.is_some() && form.image.is_none() {
            resolve_directory(&mut part).map_err(|error| FormError::new("cwd", error))?;
        }
        let texts = missing_inputs::warnings(
            &self.form,
            form,
            &part,
            self.has_hosts || store.whole_files().is_some(),
        );
        texts.iter().try_for_each(|text| warnings.input(text)).map_err(|it| FormError::new("", it))?;
        Ok(part)
    }

    /// Opens the source of a batch or step, and names its values with `columns`.
    fn source(
        &self,
        form: &BatchForm,
        upstream: Option<&Spec>,
        arguments: &SourceOptions,
        lists: &[OsString],
    ) -> Result<Source, FormError> {
        let (key, is_given) = (form.source_key(), arguments.is_given() || !lists.is_empty());
        // Only a batch that is typed and runs once takes its items from standard input by default.
        let reads_input = matches!(self.origin, Origin::Flags(..)) && form.every.is_none();
        let source = match key {
            Some(_) if !lists.is_empty() => Err(invalid("::: in the command is a second source of items")),
            _ if is_given || key.is_none() && (form.open || reads_input) => arguments.open(lists, form.open),
            Some(_) => {
                let (pages, width) = pages(None, form.items.as_deref().unwrap_or_default())?;
                let (width, columns) = form.fed_values(upstream).unwrap_or((width.unwrap_or(1), Vec::new()));
                Source::of_pages(pages, width).map(|source| Source { columns, ..source })
            }
            None => {
                if matches!(self.origin, Origin::Flags(..)) && is_input_redirected() {
                    self.warnings
                        .report("--every ignores standard input; add --lines - to read items from it");
                }
                Source::of_pages(vec![Items::List(vec![Item::default()])], 0)
            }
        };
        let source = source.map_err(|error| FormError::new(key.unwrap_or_default(), error))?;
        let (width, is_empty_queue) = (form.columns.len(), form.open && !is_given && key.is_none());
        if width == 0 {
            Ok(source)
        } else if width == source.width || is_empty_queue {
            Ok(Source { columns: form.columns.clone(), width, ..source })
        } else {
            let (names, values) = (plural(width, "name"), plural(source.width, "value"));
            Err(FormError::new("columns", format!("has {names}, but each item has {values}")))
        }
    }
}
