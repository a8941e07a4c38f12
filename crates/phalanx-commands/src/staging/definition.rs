//! The planner: turns a batch file, flags, a builder or an HTTP request into batches that are ready to be submitted.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use phalanx_batch::BatchError;
use phalanx_batch::internal::{InputRoot, Spec, StepPlan, plan_pipeline};
use phalanx_jobs::items::{BatchId, ChunkStore, Command, Piece};

use super::content::Discard;
use super::part::{Part, resolve_directory};
use super::source::{LIST, Source, SourceOptions, check_separators};
use super::uploads::UploadPlan;
use super::warnings::WarningSink;
use super::{missing_inputs, untracked_files};
use crate::error::{invalid, unreadable};
use crate::form::placeholders::{Values, spelling_warning};
use crate::form::{
    BATCH_FILE_BYTES_MAX, BatchFile, BatchForm, FormError, LocalFiles, check_names, naming_step,
};
use crate::text::{escape, plural};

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

/// The permission to read the files of this machine, and to run uv. A server never has it.
#[derive(Clone, Copy)]
pub struct LocalAccess<'a> {
    /// The output directory, which no source reads.
    pub out: Option<&'a Path>,
    /// The store through which uploads are hashed.
    pub store: &'a dyn ChunkStore,
}

impl<'a> LocalAccess<'a> {
    pub fn new(out: Option<&'a Path>) -> Self {
        Self { out, store: &Discard }
    }
}

#[derive(Default)]
enum Origin {
    /// A Rust program has filled the form.
    #[default]
    Program,
    File(BatchFile),
    /// The form is the body of an HTTP request.
    Request,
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

/// Validates the graph of the pipeline `name`, and gives each part the ID and the spec of its step.
fn link_steps(
    name: &str,
    id: BatchId,
    steps: &[(String, BatchForm)],
    parts: &mut [Part],
) -> Result<(), FormError> {
    let plans = steps.iter().zip(&*parts).map(|((name, form), part)| StepPlan {
        name: name.clone(),
        after: form.after.clone(),
        each: form.each.clone(),
        spec: part.spec.clone(),
    });
    let batches = plan_pipeline(name, id, plans.collect()).map_err(|error| {
        let step = steps.get(error.step).map_or("", |(name, _)| name);
        let key = if error.key == "name" { "" } else { error.key };
        FormError::new(key, error.message).in_step(step)
    })?;

    for (part, (id, spec)) in parts.iter_mut().zip(batches) {
        part.id = id;
        part.spec = spec;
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
        let limit = BATCH_FILE_BYTES_MAX as u64 + 1;
        let mut bytes = Vec::new();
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
        let (form, file) = BatchFile::parse(name, bytes, params)?;
        Ok(Self { form, origin: Origin::File(file), ..Self::default() })
    }

    pub fn of_flags(form: BatchForm, words: Vec<OsString>, source: SourceOptions) -> Self {
        Self { form, origin: Origin::Flags(words, Box::new(source)), ..Self::default() }
    }

    pub(crate) fn of_request(mut form: BatchForm, warnings: WarningSink) -> Self {
        form.read_cache_switch();
        Self { form, warnings, origin: Origin::Request, ..Self::default() }
    }

    /// Returns the directory that the key `out` names.
    pub fn out(&self) -> Option<PathBuf> {
        self.form.local.out.as_ref().map(|out| self.directory.join(out))
    }

    /// Returns the canonical paths of the directories whose files are the items of steps.
    pub fn step_inputs(&self) -> Vec<PathBuf> {
        let inputs = self.form.steps.values().flat_map(|step| &step.local.each);
        inputs.flat_map(|each| self.directory.join(each).canonicalize()).collect()
    }

    /// Returns the usage error, with the line of the file or the name of the flag.
    pub fn locate(&self, error: &FormError) -> BatchError {
        match (&self.origin, &*error.key) {
            (Origin::File(file), _) => file.locate(error),
            (Origin::Program | Origin::Request, _) => invalid(error),
            (Origin::Flags(..), "" | "command") => invalid(&error.message),
            (Origin::Flags(..), _) => invalid(format!("--{error}")),
        }
    }

    /// Checks everything that needs no cluster, opens the sources of items, and hashes the uploads. Returns the
    /// batch, or the steps of the pipeline.
    pub async fn prepare(
        &self,
        name: &str,
        id: BatchId,
        access: Option<LocalAccess<'_>>,
    ) -> Result<Vec<Part>, BatchError> {
        let steps = self.form.plan().map_err(|error| self.locate(&error))?;
        let mut parts: Vec<Part> = Vec::new();
        for (step, form) in &steps {
            let upstream = steps.iter().zip(&parts).find(|((name, _), _)| form.each.as_ref() == Some(name));
            let part =
                Box::pin(self.part(form, upstream.map(|(_, part)| &part.spec), name, id, access)).await;
            let mut part = part.map_err(|error| self.locate(&error.in_step(step)))?;

            let Part { spec, command, source, .. } = &mut part;
            if let Some(text) =
                untracked_files::warning(spec, &command.words, source, access.is_some()).await?
            {
                self.warnings.strict(form.strict).input(&text).map_err(invalid)?;
            }
            parts.push(part);
        }

        if !self.form.steps.is_empty() {
            link_steps(name, id, &steps, &mut parts).map_err(|error| self.locate(&error))?;
        }
        self.check_names(parts).await
    }

    /// Checks the output names that are known before any item runs.
    async fn check_names(&self, mut parts: Vec<Part>) -> Result<Vec<Part>, BatchError> {
        for at in 0..parts.len() {
            let specs: Vec<_> = parts.iter().map(|part| &part.spec).collect();
            let Some(first) = naming_step(&specs, at) else { continue };

            let pages = parts[first].source.read_ahead().await?;
            let source = &parts[first].source;
            let label = |index| {
                let mut items = pages.iter().flat_map(|page| (0..).map_while(|offset| page.get(offset)));
                let file = items.nth(index as usize).filter(|item| item.file.is_some());
                file.map_or_else(|| source.label(index), |item| escape::bytes(&item.values.concat()))
            };
            check_names(&parts[at].spec, 0, &pages, label).map_err(|error| self.locate(&error))?;
        }
        Ok(parts)
    }

    async fn part(
        &self,
        form: &BatchForm,
        upstream: Option<&Spec>,
        name: &str,
        id: BatchId,
        access: Option<LocalAccess<'_>>,
    ) -> Result<Part, FormError> {
        let form = match access {
            Some(_) => &super::requirements::pin(&self.directory, form, &self.warnings)?,
            None if form.local == LocalFiles::default() => form,
            None => return Err(FormError::new("", "a request cannot name the server's files")),
        };
        let warnings = &self.warnings.strict(form.strict);

        let (words, mut options) = match &self.origin {
            Origin::Flags(words, source) => (words.clone(), (**source).clone()),
            _ => {
                (form.command.iter().map(OsString::from).collect(), SourceOptions::of(form, &self.directory))
            }
        };
        options.output = access.and_then(|access| access.out).map(Path::to_owned);
        options.warnings = warnings.clone();
        let (words, lists) = words.split_at(self.start_of_lists(&words)?);
        if form.script.is_some() && !words.is_empty() {
            return Err(FormError::new("script", "use a script or a command, not both"));
        }

        let mut source = self.source(form, upstream, &options, lists)?;
        let values = form.values(source.width, &source.columns, source.root.is_some());
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let command = form.template(&words, values)?;
        self.warn_of_mistakes(form, &words, &command, &source, values)?;

        let mut spec = form.spec(name.to_owned(), &command, values)?;
        if let Some(root) = options.input_root() {
            spec.fields.set(&InputRoot(root)).map_err(|error| FormError::new("each", error))?;
        }
        if let Some(problem) = spec.cache_conflict() {
            return Err(FormError::new("cache", problem));
        }
        let Some(LocalAccess { out, store }) = access else {
            return Ok(Part { id, spec, command, uploads: UploadPlan::default(), source, is_local: false });
        };

        if let Some(columns) = options.file_columns(&spec, &self.directory) {
            let pages = source.read_ahead().await;
            let pages = pages.map_err(|error| FormError::new(form.source_key().unwrap_or(""), error))?;
            let bytes = columns.check(&pages, |index| source.label(index), warnings);
            source.bytes = Some(bytes.map_err(|error| FormError::new("file-columns", error))?);
            source.file_columns = Some(columns);
        }
        let is_local = options.is_local() || source.file_columns.is_some();
        let uploads =
            UploadPlan::new(&self.directory, out, form, (&mut spec, &command), store, warnings).await?;

        let mut part = Part { id, spec, command, uploads, source, is_local };
        if self.has_hosts && form.dir.is_some() && form.image.is_none() {
            resolve_directory(&mut part).map_err(|error| FormError::new("cwd", error))?;
        }
        let runs_here = self.has_hosts || store.whole_files().is_some();
        for text in missing_inputs::warnings(&self.form, form, &part, runs_here) {
            warnings.input(&text).map_err(|error| FormError::new("", error))?;
        }
        Ok(part)
    }

    /// Returns the position of the first `:::` of a command line, or else its length.
    fn start_of_lists(&self, words: &[OsString]) -> Result<usize, FormError> {
        // The HTTP API was released without lists, so it passes their separators on as arguments.
        if let Origin::Request = self.origin {
            return Ok(words.len());
        }

        check_separators(words).map_err(|error| FormError::new("command", error))?;
        Ok(words.iter().position(|word| word == LIST).unwrap_or(words.len()))
    }

    /// Warns of a command that is valid, but probably not what its author means.
    fn warn_of_mistakes(
        &self,
        form: &BatchForm,
        words: &[&[u8]],
        command: &Command,
        source: &Source,
        values: Values<'_>,
    ) -> Result<(), FormError> {
        let warnings = self.warnings.strict(form.strict);
        let (key, input) = if form.script.is_some() { ("script", "$in") } else { ("command", "{in}") };
        let script_warning = form.script_warning(&source.columns);
        if let Some(text) = &script_warning {
            warnings.input(text).map_err(|error| FormError::new(key, error))?;
        }

        let ignores_file = source.root.is_some() && !command.pieces().any(|piece| *piece == Piece::In);
        let never_retries = form.retry_delay.is_some() && form.retries.is_none() && form.max_memory.is_none();
        let texts = [
            ignores_file.then(|| format!("the {key} does not use {input}, the file's path on the worker")),
            words.iter().find_map(|word| spelling_warning(word, values)),
            if script_warning.is_none() { form.unread_item_warning(values) } else { None },
            never_retries.then(|| "failed items do not run again: add --retries to --retry-delay".to_owned()),
        ];
        for text in texts.iter().flatten() {
            match self.origin {
                // The HTTP API was released without these checks, and a strict request may be correct despite them.
                Origin::Request => warnings.report(text),
                _ => warnings.input(text).map_err(|error| FormError::new(key, error))?,
            }
        }

        let settings = form.env.values().chain(&form.stdout).chain(&form.out_name).map(String::as_bytes);
        let mut names = command
            .environment
            .keys()
            .filter(|it| !form.env.contains_key(*it))
            .chain(&form.local.file_columns);
        let uses_header = names_column(words.iter().copied().chain(settings), &source.columns)
            || names.any(|name| source.columns.contains(name) && name.parse::<usize>().is_err());
        if !form.columns.is_empty() || !uses_header {
            source.check_header(&warnings).map_err(|error| FormError::new("csv", error))?;
        }
        Ok(())
    }

    /// Opens the source of a batch or step, and names its values with `columns`.
    fn source(
        &self,
        form: &BatchForm,
        upstream: Option<&Spec>,
        arguments: &SourceOptions,
        lists: &[OsString],
    ) -> Result<Source, FormError> {
        let key = form.source_key();
        let is_given = arguments.is_given() || !lists.is_empty();
        // Only a batch that is typed and runs once takes its items from standard input by default.
        let reads_input = matches!(self.origin, Origin::Flags(..)) && form.every.is_none();
        let source = match key {
            Some(_) if !lists.is_empty() => Err(invalid("::: in the command is a second source of items")),
            _ if is_given || key.is_none() && (form.open || reads_input) => arguments.open(lists, form.open),
            Some(_) => {
                let source = Source::of_rows(form.items.as_deref().unwrap_or_default())?;
                Ok(match form.fed_values(upstream) {
                    Some((width, columns)) => Source { columns, width, ..source },
                    None => source,
                })
            }
            None => {
                if matches!(self.origin, Origin::Flags(..)) && is_input_redirected() {
                    self.warnings
                        .report("--every ignores standard input; add --lines - to read items from it");
                }
                Ok(Source::single())
            }
        };
        let source = source.map_err(|error| FormError::new(key.unwrap_or_default(), error))?;

        let width = form.columns.len();
        let is_empty_queue = form.open && !is_given && key.is_none();
        if width == 0 {
            Ok(source)
        } else if width == source.width || is_empty_queue {
            Ok(Source { columns: form.columns.clone(), width, ..source })
        } else {
            let names = plural(width, "name");
            let values = plural(source.width, "value");
            Err(FormError::new("columns", format!("has {names}, but each item has {values}")))
        }
    }
}
