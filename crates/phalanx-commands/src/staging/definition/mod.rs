//! The planner: turns a batch file, flags, a builder or an HTTP request into batches that are ready to be submitted.

mod cache_checks;
mod identity;
mod text;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use phalanx_batch::BatchError;
use phalanx_batch::internal::{InputRoot, Spec, StepPlan, TrackedOutput, plan_pipeline};
use phalanx_jobs::items::{BatchId, Command, Piece};

use super::directory::check_step_output;
use super::part::{Part, resolve_directory};
use super::source::{LIST, Source, SourceOptions, check_separators};
use super::stream::ItemStream;
use super::uploads::{UploadPlan, as_path};
use super::warnings::WarningSink;
use super::{dependencies, environment, in_place, missing_inputs, named_files, s3};
use crate::error::{invalid, unreadable};
use crate::form::placeholders::{Values, spelling_warning};
use crate::form::{BATCH_FILE_BYTES_MAX, BatchFile, BatchForm, FormError, check_names, naming_step};
use crate::local_files::LocalFiles;
use crate::text::{escape, plural};

/// A batch, pipeline or schedule as its author wrote it.
#[derive(Default)]
pub struct Definition {
    pub form: BatchForm,
    /// The directory to which the paths in the form are relative.
    pub directory: PathBuf,
    /// Whether the CLI command starts its own workers. As in a local run, the cached items on such workers inherit neither
    /// the current directory nor most environment variables.
    pub has_hosts: bool,
    /// Whether the batch may start before a pipe has delivered all its items. The remaining items are then read from
    /// [`Part::stream`].
    pub accepts_stream: bool,
    pub warnings: WarningSink,
    /// The canonical path of the batch file, and the parameters that override those in the file.
    file: Option<(PathBuf, BTreeMap<String, String>)>,
    origin: Origin,
}

/// The permission to read the files of this machine, and to run uv. A server never has it.
#[derive(Clone, Copy)]
pub struct LocalAccess<'a> {
    /// The output directory. It is skipped when a directory is searched for items, so that results do not become inputs.
    pub out: Option<&'a Path>,
    /// The files of a local run, which are referred to instead of being hashed.
    pub local_files: Option<&'a Arc<LocalFiles>>,
}

impl<'a> LocalAccess<'a> {
    pub fn new(out: Option<&'a Path>) -> Self {
        Self { out, local_files: None }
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
    /// The form comes from command-line flags. The fields are the command and the source of items, which are not in the
    /// form.
    Flags(Vec<OsString>, Box<SourceOptions>),
}

/// Returns whether one of the texts has a placeholder with the name of a column. A name that could also be the number of a
/// column does not count.
fn names_column<'a>(texts: impl Iterator<Item = &'a [u8]>, columns: &[String]) -> bool {
    const ENDS: [&str; 5] = ["", ".", "/", "//", "/."];
    let is_name =
        |name: &&String| !name.is_empty() && !name.parse().is_ok_and(|at: usize| at <= columns.len());
    let mut texts = texts.map(String::from_utf8_lossy);
    texts.any(|text| {
        columns
            .iter()
            .filter(is_name)
            .any(|name| ENDS.iter().any(|end| text.contains(&format!("{{{name}{end}}}"))))
    })
}

/// Returns whether `{in}` stands for the file that the first value of each item names.
fn names_files(
    form: &BatchForm,
    words: &[&[u8]],
    source: &Source,
    options: &SourceOptions,
) -> Result<bool, FormError> {
    let has_own_rows = form.each.is_none() && options.each.is_none() && options.range.is_none() && !form.open;
    if !form.has_edition_2028() || !has_own_rows || !form.local.file_columns.is_empty() || form.pool.is_some()
    {
        return Ok(false);
    }

    let command = form.template(words, form.values(source.width, &source.columns, false))?;
    Ok(command.pieces().any(|piece| *piece == Piece::In))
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
        after: [form.after.clone(), part.spec.joined_steps()].concat(),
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
        let file = path
            .canonicalize()
            .ok()
            .filter(|path| path.is_file())
            .zip(Some(params.iter().cloned().collect()));
        Ok(Self { directory, file, ..Self::parse(&name, &bytes, params)? })
    }

    /// Parses a batch file whose paths are relative to the current directory. `name` appears in errors.
    pub fn parse(name: &str, bytes: &[u8], params: &[(String, String)]) -> Result<Self, BatchError> {
        let (form, file) = BatchFile::parse(name, bytes, params)?;
        Ok(Self { form, origin: Origin::File(file), ..Self::default() })
    }

    pub fn of_flags(form: BatchForm, words: Vec<OsString>, source: SourceOptions) -> Self {
        Self { form, origin: Origin::Flags(words, Box::new(source)), ..Self::default() }
    }

    pub(crate) fn of_request(mut form: BatchForm, warnings: WarningSink) -> Result<Self, BatchError> {
        form.read_cache_switch();
        form.collect_objects();
        form.collect_needs().map_err(invalid)?;
        Ok(Self { form, warnings, origin: Origin::Request, ..Self::default() })
    }

    /// Returns the directory that the key `out` names.
    pub fn out(&self) -> Option<PathBuf> {
        self.form.local.out.as_ref().map(|out| self.directory.join(out))
    }

    /// Returns whether any items or the results are objects in S3.
    pub fn uses_s3(&self) -> bool {
        let mut forms = self.form.steps.values().chain([&self.form]);
        self.form.out.is_some() || forms.any(|form| self.source_options(form).has_objects())
    }

    /// Returns whether each run of a schedule lists the directories in `each` again.
    pub fn lists_at_each_tick(&self) -> bool {
        self.form.local.in_place && self.form.has_edition_2028()
    }

    /// Returns the canonical paths of the directories whose files are the items of steps.
    pub fn step_inputs(&self) -> Vec<PathBuf> {
        let inputs = self.form.steps.values().flat_map(|step| &step.local.each);
        inputs.flat_map(|each| self.directory.join(each).canonicalize()).collect()
    }

    /// Converts an error of the form into a usage error that points to the line of the batch file, or names the flag.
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
        self.check_cache_keys(&steps).map_err(|error| self.locate(&error))?;

        let mut parts: Vec<Part> = Vec::new();
        for (step, form) in &steps {
            let upstream = steps.iter().zip(&parts).find(|((name, _), _)| form.each.as_ref() == Some(name));
            let upstream = upstream
                .map(|((_, form), part)| (&part.spec, form.each.is_some() || part.source.has_files()));
            let part = Box::pin(self.part(form, upstream, name, id, access)).await;
            parts.push(part.map_err(|error| self.locate(&error.in_step(step)))?);
        }
        Box::pin(self.report_untracked(&steps, &mut parts, access.is_some())).await?;

        if !self.form.steps.is_empty() {
            link_steps(name, id, &steps, &mut parts).map_err(|error| self.locate(&error))?;
        }
        let mut parts = self.check_names(parts).await?;
        s3::attach(&mut parts, &self.form, self.runs_here(access)).map_err(|error| self.locate(&error))?;
        if self.form.local.in_place
            && let Some(out) = self.out()
        {
            let inputs = self.step_inputs();
            let saved = parts.iter().filter(|part| part.spec.is_saved(parts.iter().map(|other| &other.spec)));
            saved
                .flat_map(|part| &part.spec.step)
                .try_for_each(|step| check_step_output(&inputs, &step.name, &out))?;
            in_place::attach(&mut parts, &out, self.form.every.is_some())?;
        }

        let specs = Vec::from_iter(parts.iter().map(|part| &part.spec));
        if let Some(text) = self.form.edition_note(&specs, self.runs_here(access)) {
            self.warnings.note(&text);
        }
        // Store the definition with the batch, so that it can be printed later. That is pointless if the batch's cluster
        // ends with this command.
        if !self.runs_here(access) {
            self.attach_text(&mut parts);
        }
        Ok(parts)
    }

    /// Returns whether the CLI command runs the items itself, or on workers that it starts.
    fn runs_here(&self, access: Option<LocalAccess<'_>>) -> bool {
        self.has_hosts || access.is_some_and(|access| access.local_files.is_some())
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

    /// Plans a batch or step. If a step takes its items from another step, `upstream` has that step's spec, and whether its
    /// items are files.
    async fn part(
        &self,
        form: &BatchForm,
        upstream: Option<(&Spec, bool)>,
        name: &str,
        id: BatchId,
        access: Option<LocalAccess<'_>>,
    ) -> Result<Part, FormError> {
        let form = match access {
            Some(_) => &super::requirements::pin(&self.directory, form, &self.warnings)?,
            None if !form.local.is_used() => form,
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

        options.keeps_times =
            form.has_edition() && !form.open && !phalanx_base::planted!("inputs-lose-their-times");
        options.is_streamed = self.accepts_stream
            && self.form.steps.is_empty()
            && self.form.out.is_none()
            && form.local.file_columns.is_empty()
            && self.reads_pipe(form);

        let mut source = self.source(form, upstream.map(|(spec, _)| spec), &options, lists)?;
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();

        let mut form = Cow::Borrowed(form);
        let mut named_files = Vec::new();
        if names_files(&form, &words, &source, &options)? {
            if access.is_none() {
                return Err(FormError::new(
                    "command",
                    "{in} would send a file, which a request cannot name: use {}",
                ));
            }

            let key = form.source_key().unwrap_or("");
            let attached = named_files::attach(&mut source, &options, &self.directory).await;
            named_files = attached.map_err(|error| FormError::new(key, error))?;
            if !source.has_files() {
                form.to_mut().local.file_columns.push("1".to_owned());
            }
            options.is_streamed = false;
        }

        let form = &*form;
        let values = form.values(source.width, &source.columns, source.has_files());
        let mut command = form.template(&words, values)?;
        self.warn_of_mistakes(form, &words, &command, &source, values)?;
        if options.has_header() && !options.header {
            self.check_header(form, &words, &command, &source)
                .map_err(|error| FormError::new("csv", error))?;
        }
        if access.is_some() {
            environment::pass_declared(form, &mut command)?;
        }

        let mut spec = form.spec(name.to_owned(), &command, values)?;
        if let Some(root) = options.input_root() {
            spec.fields.set(&InputRoot(root)).map_err(|error| FormError::new("each", error))?;
        }
        if let Some(problem) = spec.cache_conflict() {
            return Err(FormError::new("cache", problem));
        }
        if form.has_edition() {
            let names = form.value_names(options.range.as_deref(), upstream);
            let output = TrackedOutput { identity: self.identity(access.is_some()) };
            form.resolve_edition(&mut spec, names, output)
                .map_err(|error| FormError::new("edition", error))?;
            form.check_numbering(&spec, &command)?;
            if options.each.is_none()
                && source.root.is_none()
                && (command.writes_files() || !self.form.steps.is_empty())
            {
                source.pages.mark_repetitions();
            }
        } else if self.runs_here(access) && self.form.uses_cache() {
            spec.fields.set(&environment::CACHED).map_err(|error| FormError::new("cache", error))?;
        }

        let mut part = Part { inputs: named_files, ..Part::new(id, spec, command, source) };
        if options.is_streamed {
            let rest =
                part.source.pages.split_off_stream().await.map_err(|error| FormError::new("", error))?;
            part.stream = rest.map(|pages| ItemStream { pages, check: None });
        }
        if let Some(access) = access {
            self.attach_local_files(&mut part, form, &options, access).await?;
        }
        Ok(part)
    }

    /// Checks the files on this machine that a batch or step names, and hashes its uploads and dependencies.
    async fn attach_local_files(
        &self,
        part: &mut Part,
        form: &BatchForm,
        options: &SourceOptions,
        access: LocalAccess<'_>,
    ) -> Result<(), FormError> {
        let warnings = &options.warnings;
        let Part { spec, command, source, inputs, .. } = part;
        let named = [&form.local.upload, &form.local.share, &form.local.depends];
        inputs.extend(named.into_iter().flatten().map(|path| self.directory.join(path)));
        inputs.extend(options.each.iter().chain(options.text_file()).cloned());
        inputs.extend(options.linked_inputs());

        if let Some(columns) = options.file_columns(spec, &self.directory) {
            let pages = source.read_ahead().await;
            let pages = pages.map_err(|error| FormError::new(form.source_key().unwrap_or(""), error))?;
            let bytes = columns.check(&pages, |index| source.label(index), warnings);
            source.bytes = Some(bytes.map_err(|error| FormError::new("file-columns", error))?);
            inputs.extend(columns.paths(&pages));
            source.file_columns = Some(columns);
        }
        if form.has_edition() && !source.has_files() && source.file_columns.is_none() {
            let first = source.pages.peek_first().await;
            let value = first
                .map_err(|error| FormError::new("", error))?
                .and_then(|item| item.values.into_iter().next());
            let path = value.map(|value| as_path(&value).to_owned());
            part.unsent_input = path.filter(|path| path.is_relative() && self.directory.join(path).is_file());
        }
        part.is_local = options.is_local() || source.root.is_some() || source.file_columns.is_some();
        part.uploads =
            UploadPlan::new(&self.directory, options, form, (spec, command), access.local_files, warnings)
                .await?;
        dependencies::attach(part, form, &self.directory, access.out)
            .map_err(|error| FormError::new("depends", error))?;

        if self.has_hosts && form.dir.is_some() && form.image.is_none() {
            resolve_directory(part).map_err(|error| FormError::new("cwd", error))?;
        }
        for text in missing_inputs::warnings(&self.form, form, part) {
            warnings.input(&text).map_err(|error| FormError::new("", error))?;
        }
        Ok(())
    }

    /// Returns whether a batch or step takes its items from standard input or from a named pipe.
    fn reads_pipe(&self, form: &BatchForm) -> bool {
        if let Origin::Flags(words, options) = &self.origin {
            return options.reads_pipe(words.iter().any(|word| word == LIST));
        }
        let options = SourceOptions::of(form, &self.directory);
        options.is_given() && options.reads_pipe(false)
    }

    /// Returns the position of the first `:::` of a command line, or else its length.
    fn start_of_lists(&self, words: &[OsString]) -> Result<usize, FormError> {
        // The HTTP API was released without support for `:::` lists. For compatibility, it passes such separators to the
        // program as ordinary arguments.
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

        let ignores_file = source.has_files() && !command.pieces().any(|piece| *piece == Piece::In);
        let never_retries = form.retry_delay.is_some() && form.retries.is_none() && form.max_memory.is_none();
        let texts = [
            ignores_file.then(|| format!("the {key} does not use {input}, the file's path on the worker")),
            words.iter().find_map(|word| spelling_warning(word, values)),
            if script_warning.is_none() { form.unread_item_warning(values) } else { None },
            never_retries
                .then(|| "--retry-delay is set, but failed items are not retried: add --retries".to_owned()),
        ];
        for text in texts.iter().flatten() {
            match self.origin {
                // The HTTP API was released without these checks, and a request that trips one may still be correct. So
                // they remain warnings even for a strict request.
                Origin::Request => warnings.report(text),
                _ => warnings.input(text).map_err(|error| FormError::new(key, error))?,
            }
        }

        Ok(())
    }

    /// Reports that a table's first row is treated as its header, and so is not run. Reports nothing if the batch refers to
    /// a column by name, because its author then expects a header.
    fn check_header(
        &self,
        form: &BatchForm,
        words: &[&[u8]],
        command: &Command,
        source: &Source,
    ) -> Result<(), String> {
        let settings = form.env.values().chain(&form.stdout).chain(&form.out_name).map(String::as_bytes);
        let mut names = command
            .environment
            .keys()
            .filter(|it| !form.env.contains_key(*it))
            .chain(&form.local.file_columns);
        let uses_header = names_column(words.iter().copied().chain(settings), &source.columns)
            || names.any(|name| source.columns.contains(name) && name.parse::<usize>().is_err());
        if (form.columns.is_empty() && uses_header) || source.columns.is_empty() {
            return Ok(());
        }

        let warnings = self.warnings.strict(form.strict);
        let text = "the table's first row is not run, because it is taken as the header: add --no-header, or confirm \
                    it with --header";
        if form.has_edition() {
            return warnings.input(text);
        }
        if !source.is_header_doubtful {
            warnings.note(text);
        }
        source.check_header(&warnings)
    }

    /// Opens the source of items of a batch or step. If the form sets `columns`, those become the names of each item's
    /// values.
    fn source(
        &self,
        form: &BatchForm,
        upstream: Option<&Spec>,
        arguments: &SourceOptions,
        lists: &[OsString],
    ) -> Result<Source, FormError> {
        let key = form.source_key();
        let is_given = arguments.is_given() || !lists.is_empty();
        // Standard input is the default source of items only for a batch that is defined by flags, and is not a schedule.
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
