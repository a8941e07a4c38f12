//! The definition of a batch, a pipeline or a schedule. A batch file, the flags of `phalanx batch run` and the
//! JSON of the HTTP API all fill the same [`BatchForm`].

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::PathBuf;

use phalanx_batch::internal::{
    ITEM_BYTES_MAX, Items, KillWhenLost, PAGE_BYTES_MAX, Requirements, Retention, RetryPolicy, Spec, Strict,
    ThreadLimit,
};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::{Command, Item, Piece, Pool, Word};
use phalanx_jobs::wire::ClassId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cache::CacheSetting;
use crate::api::Text;
use crate::forms::batch::{ITEM_TEXT_BYTES_MAX, Values, parse_command, parse_range, parse_word};
use crate::forms::{ApiError, Size, TimeSpan, check_memory_need};

/// An upper bound on the encoded size of a length or a tag.
const OVERHEAD_BYTES: usize = 8;

/// One item: a value, or a list of values.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "an item must be a string or a list of strings")]
pub enum ItemValues {
    One(String),
    Many(Vec<String>),
}

/// The framing of items and results on the standard input and output of a pooled process.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PoolFraming {
    Lines,
    Frames,
}

/// A batch, which runs a command once for each item, or a pipeline of such steps.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BatchForm {
    /// The program and its arguments, with the placeholders of `phalanx batch run`.
    pub command: Vec<String>,
    /// Instead of a command: a script for `bash -euo pipefail`, which gets the values in environment variables.
    pub script: Option<String>,
    /// Named values. A script has them as variables, and command, env, stdout and `out_name` as {params.NAME}.
    pub params: BTreeMap<String, String>,
    /// A name that no other batch has, which makes the request safe to repeat. Defaults to a random one.
    pub name: Option<String>,
    /// The items as an inclusive range, such as 1..100.
    pub range: Option<String>,
    /// The items as a list. All have the same number of values.
    pub items: Option<Vec<ItemValues>>,
    /// The names of the items' values, for placeholders. A queue without items takes one value for each.
    pub columns: Vec<String>,
    /// Keep the batch open for the route `batch/add`, until it is closed.
    pub open: bool,
    /// Run each item in a container of this image.
    pub image: Option<String>,
    /// Run the program in a Python environment with these lines of a requirements.txt. Pin all versions.
    pub requirements: Vec<String>,
    /// Start the program once for many items, which it reads from standard input.
    pub pool: Option<PoolFraming>,
    /// Additional environment variables. Their values may have placeholders.
    pub env: BTreeMap<String, String>,
    /// Environment variables for secrets of the vault. NAME passes the value, and file:NAME the path of a file.
    pub secrets: BTreeMap<String, String>,
    /// The working directory on the worker. By default, each attempt gets a fresh one.
    pub dir: Option<String>,
    /// Collect each item's standard output as a file of this name, such as {}.gz.
    pub stdout: Option<String>,
    /// The name of {out}, made of the item's values, such as {sample}.bam.
    pub out_name: Option<String>,
    /// The resources of each item, such as cores, gpu, and memory in bytes. Defaults to one core.
    pub needs: BTreeMap<String, f64>,
    /// Only workers that match this selector.
    #[serde(rename = "where")]
    pub selector: Option<String>,
    /// How often a failed item runs again. Defaults to 0.
    pub retries: Option<u32>,
    /// The minimum time between a failure and the next attempt, such as 1m.
    pub retry_delay: Option<Text<TimeSpan>>,
    /// After an out-of-memory kill, run the item again with twice the memory, up to this many bytes.
    pub max_memory: Option<u64>,
    /// The time limit of each attempt, such as 10m.
    pub timeout: Option<Text<TimeSpan>>,
    /// The limit on running items in the whole cluster.
    pub max_running: Option<u32>,
    /// The number of failed items at which the batch is aborted.
    pub max_failures: Option<u64>,
    /// A batch with a higher priority gets free resources first. Defaults to 0.
    pub priority: Option<i32>,
    /// How long a worker may be unreachable before its items run elsewhere. Defaults to 30s.
    pub lost_after: Option<Text<TimeSpan>>,
    /// Make an unreachable worker kill its items before they run elsewhere.
    pub kill_when_lost: bool,
    /// How long to keep the finished batch, and each result of an open queue. Defaults to 7d, and no limit while open.
    pub retention: Option<Text<TimeSpan>>,
    /// The data set that stores the outputs. By default, the control nodes store them.
    pub data_set: Option<String>,
    /// Turn warnings into failures, such as that for an item that writes no file.
    pub strict: bool,
    /// Reuse the results of unchanged items: true, or a salt that separates them from earlier ones.
    pub cache: Option<CacheSetting>,
    /// The steps of a pipeline, by name. Each has the keys of a batch, and inherits the pipeline's settings.
    #[schemars(with = "BTreeMap<String, BTreeMap<String, serde_json::Value>>")]
    pub steps: BTreeMap<String, BatchForm>,
    /// In a step: the steps that must have succeeded before this one starts.
    pub after: Vec<String>,
    /// In a step: the step whose results are the items of this one.
    pub each: Option<String>,
    /// In a step: the step whose items are the items of this one, each with its values and all its files.
    pub each_item: Option<String>,
    /// In a step: the step whose lines of output are the items of this one.
    pub each_line: Option<String>,
    /// In a step: delete its files once the steps that depend on it have succeeded.
    pub temporary: bool,
    /// In a schedule: a cron expression, or an interval such as 15m.
    pub every: Option<String>,
    /// In a schedule: the time zone of the cron expression, such as Europe/Berlin. Defaults to UTC.
    pub tz: Option<String>,
    /// In a schedule: the policy for ticks that pass while the cluster is down, once (the default) or skip.
    pub missed: Option<String>,
    /// In a schedule: the policy for a tick during an earlier run: skip (the default), wait, replace or allow.
    pub overlap: Option<String>,
    /// In a schedule: how many succeeded runs keep their batch, and how many others. Defaults to 3.
    pub keep: Option<u32>,
    /// Only check that the batch is valid and that a worker could run it.
    pub dry_run: bool,
    /// The keys of a batch file that name files on the client's machine.
    #[serde(skip)]
    pub local: LocalFiles,
}

/// The local files of a batch. Each field has the meaning of the flag of `phalanx batch run`.
#[derive(Debug, Clone, Default)]
pub struct LocalFiles {
    pub each: Option<PathBuf>,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    pub follow_links: bool,
    pub file_columns: Vec<String>,
    pub no_copy: bool,
    pub lines: Option<PathBuf>,
    pub null: bool,
    pub csv: Option<PathBuf>,
    pub no_header: bool,
    pub jsonl: Option<PathBuf>,
    pub upload: Vec<PathBuf>,
    pub share: Vec<PathBuf>,
    pub wheels: Option<PathBuf>,
    pub out: Option<PathBuf>,
}

/// A problem with one key of a [`BatchForm`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormError {
    /// The key as a batch file spells it, such as `steps.report.after`.
    pub key: String,
    pub message: String,
}

impl FormError {
    /// Creates the error for a key.
    pub fn new(key: &str, message: impl Display) -> Self {
        Self { key: key.to_owned(), message: message.to_string() }
    }

    /// Places the key in a step. An empty name stands for a batch without steps.
    #[must_use]
    pub fn in_step(self, step: &str) -> Self {
        match (step, &*self.key) {
            ("", _) => self,
            (_, "") => Self { key: format!("steps.{step}"), ..self },
            (_, key) => Self { key: format!("steps.{step}.{key}"), ..self },
        }
    }
}

impl Display for FormError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.key.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.key, self.message)
    }
}

impl From<FormError> for ApiError {
    fn from(error: FormError) -> Self {
        Self::usage(error)
    }
}

/// Returns a list of items in pages that each fit a request, and the number of values of each item, if there is
/// an item.
///
/// # Errors
/// Fails if both a range and items are given, an item is too large, or the items differ in their length.
pub fn pages(range: Option<&str>, items: &[ItemValues]) -> Result<(Vec<Items>, Option<usize>), FormError> {
    if let Some(range) = range {
        return match items.is_empty() {
            true => Ok((vec![parse_range(range).map_err(|error| FormError::new("range", error))?], Some(1))),
            false => Err(FormError::new("", "range and items conflict: use only one")),
        };
    }
    let (mut pages, mut page, mut page_bytes, mut width) = (Vec::new(), Vec::new(), OVERHEAD_BYTES, None);
    for (number, item) in (1_u64..).zip(items) {
        let values = match item {
            ItemValues::One(value) => std::slice::from_ref(value),
            ItemValues::Many(values) => values,
        };
        let text_bytes: usize = values.iter().map(String::len).sum();
        let bytes = text_bytes + (values.len() + 1) * OVERHEAD_BYTES;
        let (count, first) = (values.len(), *width.get_or_insert(values.len()));
        if count != first {
            let problem = format!("item {number} has {count} values, but item 1 has {first}");
            return Err(FormError::new("items", problem));
        }
        if text_bytes > ITEM_TEXT_BYTES_MAX || bytes > ITEM_BYTES_MAX {
            let limit = Size(ITEM_TEXT_BYTES_MAX as u64);
            return Err(FormError::new(
                "items",
                format!("item {number} exceeds {limit}: pass a path instead"),
            ));
        }
        if page_bytes + bytes > PAGE_BYTES_MAX {
            pages.push(Items::List(std::mem::take(&mut page)));
            page_bytes = OVERHEAD_BYTES;
        }
        page.push(Item { values: values.iter().map(|value| value.clone().into()).collect(), file: None });
        page_bytes += bytes;
    }
    pages.extend((!page.is_empty()).then_some(Items::List(page)));
    Ok((pages, width))
}

impl BatchForm {
    /// Builds the template, without its uploads. `words` replaces [`command`](Self::command), because the
    /// arguments of a command line need not be UTF-8.
    ///
    /// # Errors
    /// Fails if a placeholder does not fit the items, or if two settings conflict.
    pub fn template(&self, words: &[&[u8]], values: Values<'_>) -> Result<Command, FormError> {
        let word =
            |key, text: &str| parse_word(text.as_bytes(), values).map_err(|it| FormError::new(key, it));
        let variable = |(name, value): (&String, &String)| Ok((name.clone(), word("env", value)?));
        let mut command = Command {
            words: match words.is_empty() && (self.image.is_some() || self.script.is_some()) {
                true => Vec::new(),
                false => parse_command(words, values, self.pool.is_some())
                    .map_err(|error| FormError::new("command", error))?,
            },
            environment: self.env.iter().map(variable).collect::<Result<_, FormError>>()?,
            directory: self.dir.clone(),
            stdout_file: self.stdout.as_ref().map(|name| word("stdout", name)).transpose()?,
            pool: self.pool.map(|framing| match framing {
                PoolFraming::Lines => Pool::Lines,
                PoolFraming::Frames => Pool::Frames,
            }),
            image: self.image.clone(),
            ..Command::default()
        };
        self.add_script(&mut command, values).map_err(|error| FormError::new("script", error))?;
        if !self.requirements.is_empty() {
            let text = Piece::Text(self.requirements.join("\n").into());
            command.environment.insert(Command::REQUIREMENTS.to_owned(), Word(vec![text]));
        }
        let is_path = |piece: &Piece| !matches!(piece, Piece::Text(_) | Piece::Value(..) | Piece::Number);
        // Without values, there is only one item.
        let is_shared =
            |name: &[Piece]| values.count > 0 && name.iter().all(|it| matches!(it, Piece::Text(_)));
        if command.stdout_file.as_ref().is_some_and(|name| name.0.iter().any(is_path) || is_shared(&name.0)) {
            return Err(FormError::new(
                "stdout",
                "the standard output needs a relative name that differs between items, such as '{}.gz' or \
                 '{#}.txt'",
            ));
        }
        if command.reads_inputs() && self.after.is_empty() {
            let problem = "{inputs} is the directory with the files of the steps in `after`, and there are none; \
                           write {{inputs}} for the literal text";
            return Err(FormError::new("command", problem));
        }
        if values.has_files && command.pool.is_some() {
            let problem = "a pooled process cannot receive files: use no-copy to pass their paths";
            return Err(FormError::new("pool", problem));
        }
        Ok(command)
    }

    /// Builds the spec of this batch or step.
    ///
    /// # Errors
    /// Fails if a need is invalid, or if the template is too large.
    pub fn spec(&self, name: String, command: &Command, values: Values<'_>) -> Result<Spec, FormError> {
        let class = if command.image.is_some() { "docker" } else { "process" };
        let mut spec = Spec::new(name, ClassId { name: class.into(), version: 1 });
        for (name, amount) in &self.needs {
            if *amount != 0.0 && *amount < 0.001 {
                return Err(FormError::new("needs", format!("{name} must be 0, or at least 0.001")));
            }
            spec.needs = spec.needs.with(name, *amount);
        }
        spec.needs.check().map_err(|error| FormError::new("needs", error))?;
        check_memory_need(&spec.needs).map_err(|error| FormError::new("needs", error))?;
        let template =
            postcard::to_extend(command, Vec::new()).map_err(|it| FormError::new("command", it))?;
        if template.len() > PAGE_BYTES_MAX {
            let problem =
                format!("the command exceeds {}; upload it as a script", Size(PAGE_BYTES_MAX as u64));
            return Err(FormError::new("command", problem));
        }
        let secrets = self.secrets.iter().map(|(variable, source)| SecretRef::new(variable, source));
        spec.secrets = secrets.collect::<Result<_, _>>().map_err(|error| FormError::new("secrets", error))?;
        self.set_layout(&mut spec, command, values)?;
        if let Some(Text(span)) = self.retention {
            spec.fields.set(&Retention(span.0)).map_err(|error| FormError::new("retention", error))?;
        }
        let delay = self.retry_delay.map(|Text(span)| span.0).unwrap_or_default();
        spec.set_retry_policy(RetryPolicy { delay, max_memory: self.max_memory.unwrap_or(0) })
            .map_err(|error| FormError::new("retry-delay", error))?;
        if let Some(salt) = self.cache_salt() {
            spec.fields.set(&salt).map_err(|error| FormError::new("cache", error))?;
        }
        if command.environment.contains_key(Command::REQUIREMENTS) {
            spec.fields.set(&Requirements).map_err(|error| FormError::new("requirements", error))?;
        }
        if self.kill_when_lost {
            spec.fields.set(&KillWhenLost).map_err(|error| FormError::new("kill-when-lost", error))?;
        }
        if self.strict {
            spec.fields.set(&Strict).map_err(|error| FormError::new("strict", error))?;
        }
        if self.needs.get("cores").is_some_and(|cores| *cores > 0.0) {
            spec.fields.set(&ThreadLimit).map_err(|error| FormError::new("cores", error))?;
        }
        Ok(Spec {
            template: template.into(),
            columns: values.columns.to_vec(),
            values: Some(values.count),
            selector: self.selector.clone().unwrap_or_default(),
            retries: self.retries.unwrap_or(0),
            timeout: self.timeout.map(|Text(span)| span.0),
            max_running: self.max_running,
            max_failures: self.max_failures,
            priority: self.priority.unwrap_or(0),
            lost_after: self.lost_after.map_or(spec.lost_after, |Text(span)| span.0),
            data_set: self.data_set.clone(),
            ..spec
        })
    }
}
