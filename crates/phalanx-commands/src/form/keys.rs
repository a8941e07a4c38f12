//! The keys of a batch: their names in JSON and in a batch file, their inheritance by steps, and their effect on the spec.
//! In this crate, a new setting also needs a line in `writer`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use phalanx_base::TimeSpan;
use phalanx_batch::internal::{
    KillWhenLost, Notify, PAGE_BYTES_MAX, Refresh, Requirements, Retention, RetryPolicy, S3Url, Spec, Strict,
    ThreadLimit,
};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::Command;
use phalanx_jobs::wire::ClassId;
use phalanx_placement::Selector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::Delimiter;
use super::cache::CacheSetting;
use super::error::FormError;
use super::placeholders::Values;
use super::synonyms::BATCH_SYNONYMS;
use super::values::{ItemValues, PoolFraming, read_command, read_items, read_needs};
use crate::text::{Section, Size, Text, check_memory_need};

/// A batch, which runs a command once for each item, or a pipeline of such steps.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BatchForm {
    /// The set of defaults. Use 2028, as `phalanx run` does. The results then do not depend on where the batch runs.
    pub edition: Option<u32>,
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
    /// The same as cores in `needs`.
    pub cores: Option<f64>,
    /// The same as memory in `needs`, in bytes.
    pub memory: Option<u64>,
    /// The same as gpu in `needs`.
    pub gpu: Option<f64>,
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
    /// Send a notice however the batch ends. By default, only a failure gives one.
    pub notify: bool,
    /// Whether the submitting command reports a failure itself, so that it gives no notice.
    #[serde(skip)]
    pub is_followed: bool,
    /// How long to keep the finished batch, and each result of an open queue. Defaults to 7d, and no limit while open.
    pub retention: Option<Text<TimeSpan>>,
    /// The data set that stores the outputs. By default, the control nodes store them.
    pub data_set: Option<String>,
    /// Take only the objects of `each` that match one of these patterns, such as *.jpg.
    pub include: Vec<String>,
    /// Skip the objects of `each` that match one of these patterns.
    pub exclude: Vec<String>,
    /// A URL such as `s3://bucket/prefix`, to which workers upload the files of the results.
    pub out: Option<String>,
    /// The secret of the vault with the keys and the endpoint for S3. Defaults to s3.
    pub s3_secret: Option<String>,
    /// Turn warnings into failures, such as that for an item that writes no file.
    pub strict: bool,
    /// Reuse the results of unchanged items: true, or a salt that separates them from earlier ones.
    pub cache: Option<CacheSetting>,
    /// Run every item, and replace its cached result.
    pub refresh: bool,
    /// Absolute paths that the items use, and whose changes the cache need not notice.
    pub untracked: Vec<PathBuf>,
    /// The steps of a pipeline, by name. Each has the keys of a batch, and inherits the pipeline's settings.
    #[schemars(with = "BTreeMap<String, BTreeMap<String, serde_json::Value>>")]
    pub steps: BTreeMap<String, BatchForm>,
    /// In a step: the steps that must have succeeded before this one starts.
    pub after: Vec<String>,
    /// A URL such as `s3://bucket/prefix`, whose objects are the items. In a step, also the step whose results are the items.
    pub each: Option<String>,
    /// In a step: the step whose items are the items of this one, each with its values and all its files.
    pub each_item: Option<String>,
    /// In a step: several steps whose items are matched by name. Each item gets its files in {indir}/STEP.
    pub join: Vec<String>,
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
    /// In a schedule: how many successful runs keep their batch. The same number of unsuccessful runs keep theirs too.
    /// Defaults to 3.
    pub keep: Option<u32>,
    /// Only check that the batch is valid and that a worker could run it.
    pub dry_run: bool,
    /// The keys of a batch file that name files on the client's machine.
    #[serde(skip)]
    pub local: LocalFiles,
}

/// The local files of a batch. Each field has the meaning of the flag of `phalanx batch run`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalFiles {
    /// A directory, or an `s3://` URL.
    pub each: Option<PathBuf>,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    pub follow_links: bool,
    pub file_columns: Vec<String>,
    pub no_copy: bool,
    pub lines: Option<PathBuf>,
    pub null: bool,
    pub csv: Option<PathBuf>,
    pub header: bool,
    pub no_header: bool,
    pub delimiter: Option<Delimiter>,
    pub jsonl: Option<PathBuf>,
    pub upload: Vec<PathBuf>,
    pub share: Vec<PathBuf>,
    pub upload_exclude: Vec<String>,
    pub depends: Vec<PathBuf>,
    /// The environment variables of this process that the items get.
    pub pass_env: Vec<String>,
    pub wheels: Option<PathBuf>,
    pub out: Option<PathBuf>,
    pub in_place: bool,
}

impl LocalFiles {
    /// Returns whether any key concerns this machine, and not only objects in S3.
    pub(crate) fn is_used(&self) -> bool {
        let mut rest = Self { include: Vec::new(), exclude: Vec::new(), ..self.clone() };
        rest.each.take_if(|each| S3Url::is_url(each));
        rest != Self::default()
    }
}

/// Reads the top level or a step. Each error starts with its key.
pub(super) fn read(table: Table, is_step: bool) -> (BatchForm, Vec<String>) {
    let mut section = Section::new(table, BATCH_SYNONYMS);
    let (steps, mut errors) = steps(&mut section);
    // The name of a step has neither a slash nor a dot.
    let each = section.one::<String>("each");
    let is_directory = |each: &String| !is_step || each.contains(['/', '.']);
    let mut out = section.one::<String>("out");
    let form = BatchForm {
        edition: section.one("edition"),
        name: section.one("name"),
        command: read_command(&mut section),
        script: section.one("script"),
        params: section.named("params").into_iter().collect(),
        out_name: section.one("out-name"),
        range: section.one("range"),
        items: read_items(&mut section),
        columns: section.all("columns"),
        open: section.one("open").unwrap_or(false),
        image: section.one("image"),
        requirements: section.all("requirements"),
        pool: section.one("pool"),
        env: section.named("env").into_iter().collect(),
        secrets: section.named("secrets").into_iter().collect(),
        dir: section.one("cwd"),
        stdout: section.one("stdout"),
        needs: read_needs(&mut section),
        cores: None,
        memory: None,
        gpu: None,
        selector: section.one::<Selector>("where").map(|selector| selector.to_string()),
        retries: section.one("retries"),
        retry_delay: section.one("retry-delay").map(Text),
        max_memory: section.one("max-memory").map(|Size(bytes)| bytes),
        timeout: section.one("timeout").map(Text),
        max_running: section.one("max-running").map(std::num::NonZeroU32::get),
        max_failures: section.one("max-failures").map(std::num::NonZeroU64::get),
        priority: section.one("priority"),
        retention: section.one("retention").map(Text),
        lost_after: section.one("lost-after").map(Text),
        kill_when_lost: section.one("kill-when-lost").unwrap_or(false),
        notify: section.one("notify").unwrap_or(false),
        is_followed: false,
        data_set: section.one("data"),
        include: Vec::new(),
        exclude: Vec::new(),
        out: out.take_if(|out| S3Url::is_url(out)),
        s3_secret: section.one("s3-secret"),
        cache: section.one("cache"),
        refresh: section.one("refresh").unwrap_or(false),
        untracked: section.all("untracked"),
        strict: section.one("strict").unwrap_or(false),
        steps,
        after: section.all("after"),
        each: each.clone().filter(|each| !is_directory(each)),
        each_item: section.one("each-item"),
        join: section.all("join"),
        each_line: section.one("each-line"),
        temporary: section.one("temporary").unwrap_or(false),
        every: section.one("every"),
        tz: section.one("tz"),
        missed: section.one("missed"),
        overlap: section.one("overlap"),
        keep: section.one("keep"),
        dry_run: false,
        local: local_files(&mut section, each.filter(is_directory), out),
    };
    errors.extend(section.finish());
    (form, errors)
}

fn local_files(section: &mut Section, each: Option<String>, out: Option<String>) -> LocalFiles {
    LocalFiles {
        each: each.map(PathBuf::from),
        include: section.all("include"),
        exclude: section.all("exclude"),
        follow_links: section.one("follow-links").unwrap_or(false),
        file_columns: section.all("file-columns"),
        no_copy: section.one("no-copy").unwrap_or(false),
        lines: section.one("lines"),
        null: section.one("null").unwrap_or(false),
        csv: section.one("csv"),
        no_header: section.one("no-header").unwrap_or(false),
        header: section.one("header").unwrap_or(false),
        delimiter: section.one("delimiter"),
        jsonl: section.one("jsonl"),
        upload: section.all("upload"),
        share: section.all("share"),
        upload_exclude: section.all("upload-exclude"),
        depends: section.all("depends"),
        pass_env: section.all("pass-env"),
        wheels: section.one("wheels"),
        out: out.map(PathBuf::from),
        in_place: section.one("in-place").unwrap_or(false),
    }
}

fn steps(section: &mut Section) -> (BTreeMap<String, BatchForm>, Vec<String>) {
    const HINT: &str = "write each step as a table, such as [steps.convert]";
    let mut steps = BTreeMap::new();
    let mut errors = Vec::new();
    match section.take("steps") {
        None => {}
        Some(Value::Table(table)) if !table.is_empty() => {
            for (name, step) in table {
                let Value::Table(step) = step else {
                    errors.push(format!("steps.{name}: {HINT}"));
                    continue;
                };
                let (step, problems) = read(step, true);
                errors.extend(problems.iter().map(|problem| format!("steps.{name}.{problem}")));
                steps.insert(name, step);
            }
        }
        Some(_) => section.add_error("steps", HINT),
    }
    (steps, errors)
}

impl BatchForm {
    /// Moves `cores`, `memory` and `gpu` of a request into `needs`, where a batch file and the flags put them.
    pub(crate) fn collect_needs(&mut self) -> Result<(), FormError> {
        let memory = self.memory.take().map(|bytes| bytes as f64);
        for (name, amount) in [("cores", self.cores.take()), ("memory", memory), ("gpu", self.gpu.take())] {
            if let Some(amount) = amount
                && self.needs.insert(name.to_owned(), amount).is_some()
            {
                return Err(FormError::new(name, "is also given in `needs`: remove one"));
            }
        }
        self.steps.iter_mut().try_for_each(|(name, step)| step.collect_needs().map_err(|it| it.in_step(name)))
    }

    /// Moves the keys of a request that select objects to where a batch file and the flags put them.
    pub(crate) fn collect_objects(&mut self) {
        if let Some(url) = self.each.take_if(|each| S3Url::is_url(each)) {
            self.local.each = Some(url.into());
        }
        self.local.include.append(&mut self.include);
        self.local.exclude.append(&mut self.exclude);
        self.steps.values_mut().for_each(Self::collect_objects);
    }

    /// Returns a step with the settings of this pipeline that it does not override.
    pub(super) fn inherit(&self, step: &Self) -> Self {
        let mut step = step.clone();
        step.params.clone_from(&self.params);
        step.env = self.env.clone().into_iter().chain(step.env).collect();
        step.secrets = self.secrets.clone().into_iter().chain(step.secrets).collect();
        step.needs = self.needs.clone().into_iter().chain(step.needs).collect();
        step.local.upload.extend_from_slice(&self.local.upload);
        if step.requirements.is_empty() && step.image.is_none() {
            step.requirements.clone_from(&self.requirements);
        }
        if step.local.wheels.is_none() && !step.requirements.is_empty() {
            step.local.wheels.clone_from(&self.local.wheels);
        }
        step.local.share.extend_from_slice(&self.local.share);
        step.local.upload_exclude.extend_from_slice(&self.local.upload_exclude);
        step.local.depends.extend_from_slice(&self.local.depends);
        step.local.pass_env.extend_from_slice(&self.local.pass_env);
        step.untracked.extend_from_slice(&self.untracked);

        Self {
            image: step.image.or_else(|| self.image.clone()),
            dir: step.dir.or_else(|| self.dir.clone()),
            selector: step.selector.or_else(|| self.selector.clone()),
            retries: step.retries.or(self.retries),
            retry_delay: step.retry_delay.or(self.retry_delay),
            max_memory: if step.needs.contains_key("memory") {
                step.max_memory.or(self.max_memory)
            } else {
                step.max_memory
            },
            timeout: step.timeout.or(self.timeout),
            max_running: step.max_running.or(self.max_running),
            max_failures: step.max_failures.or(self.max_failures),
            priority: step.priority.or(self.priority),
            retention: step.retention.or(self.retention),
            lost_after: step.lost_after.or(self.lost_after),
            kill_when_lost: step.kill_when_lost || self.kill_when_lost,
            notify: step.notify || self.notify,
            is_followed: self.is_followed,
            data_set: step.data_set.or_else(|| self.data_set.clone()),
            cache: CacheSetting::inherit(self.cache.as_ref(), step.cache),
            edition: self.edition,
            refresh: step.refresh || self.refresh,
            strict: step.strict || self.strict,
            ..step
        }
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

        let template = postcard::to_vec(command).map_err(|it| FormError::new("command", it))?;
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
            if self.refresh {
                spec.fields.set(&Refresh).map_err(|error| FormError::new("refresh", error))?;
            }
        }
        if command.environment.contains_key(Command::REQUIREMENTS) {
            spec.fields.set(&Requirements).map_err(|error| FormError::new("requirements", error))?;
        }
        if self.kill_when_lost {
            spec.fields.set(&KillWhenLost).map_err(|error| FormError::new("kill-when-lost", error))?;
        }
        if self.notify || self.is_followed {
            spec.fields.set(&Notify(self.notify)).map_err(|error| FormError::new("notify", error))?;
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
