//! Reads a batch file: TOML or JSON whose keys are the flags of `phalanx batch run`. Every error names its line.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use phalanx::{Resources, Selector};
use phalanx_base::saved_text;
use toml::{Table, Value};

use super::form::{BatchForm, FormError, ItemValues, LocalFiles, PoolFraming};
use crate::api::Text;
use crate::api::jobs::{file_table, locate_errors};
use crate::forms::batch::check_memory_unit;
use crate::forms::{ApiError, BATCH_SYNONYMS, Section, Size, check_memory_need, resource_entry};

/// The size limit of a batch file. Long lists of items belong in a file of their own.
pub const BATCH_FILE_BYTES_MAX: usize = 1 << 20;

/// The name and the text of a batch file, for locating errors.
#[derive(Debug, Clone)]
pub struct BatchFile {
    source: String,
    text: String,
}

impl BatchFile {
    /// Parses a batch file in any encoding that editors save. `source` names the file in errors, and `params` overrides
    /// its parameters.
    ///
    /// # Errors
    /// Returns a usage error with one line for each invalid key or value. [`BatchForm::plan`] checks the rest.
    pub fn parse(
        source: &str,
        bytes: &[u8],
        params: &[(String, String)],
    ) -> Result<(BatchForm, Self), ApiError> {
        if bytes.len() > BATCH_FILE_BYTES_MAX {
            let limit = Size(BATCH_FILE_BYTES_MAX as u64);
            return Err(ApiError::usage(format!(
                "{source}: a batch file may have at most {limit}: move its items to a file for `lines` or `csv`"
            )));
        }
        let text = saved_text(bytes).map_err(|error| ApiError::usage(format!("{source}: {error}")))?;
        let mut table = file_table(&text)
            .map_err(|(line, message)| ApiError::usage(format!("{source}:{line}: {message}")))?;
        let params = super::params::apply(&mut table, &text, params)
            .map_err(|error| ApiError::usage(locate_errors(source, &text, &[error])))?;
        let (form, errors) = read(table, false);
        let form = BatchForm { params, ..form };
        match errors.is_empty() {
            true => Ok((form, Self { source: source.to_owned(), text: String::from(&*text) })),
            false => Err(ApiError::usage(locate_errors(source, &text, &errors))),
        }
    }

    /// Returns the usage error with the file's name and the line of the key, or else of its table.
    #[must_use]
    pub fn locate(&self, error: &FormError) -> ApiError {
        ApiError::usage(locate_errors(&self.source, &self.text, &[error.to_string()]))
    }
}

/// Reads the top level or a step. Each error starts with its key.
fn read(table: Table, is_step: bool) -> (BatchForm, Vec<String>) {
    let mut section = Section::new(table, BATCH_SYNONYMS);
    let (steps, mut errors) = steps(&mut section);
    // The name of a step has neither a slash nor a dot.
    let each = section.one::<String>("each");
    let is_directory = |each: &String| !is_step || each.contains(['/', '.']);
    let form = BatchForm {
        name: section.one("name"),
        command: command(&mut section),
        script: section.one("script"),
        params: section.named("params").into_iter().collect(),
        out_name: section.one("out-name"),
        range: section.one("range"),
        items: items(&mut section),
        columns: section.all("columns"),
        open: section.one("open").unwrap_or(false),
        image: section.one("image"),
        requirements: section.all("requirements"),
        pool: section.one("pool"),
        env: section.named("env").into_iter().collect(),
        secrets: section.named("secrets").into_iter().collect(),
        dir: section.one("cwd"),
        stdout: section.one("stdout"),
        needs: needs(&mut section),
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
        data_set: section.one("data"),
        cache: section.one("cache"),
        strict: section.one("strict").unwrap_or(false),
        steps,
        after: section.all("after"),
        each: each.clone().filter(|each| !is_directory(each)),
        each_item: section.one("each-item"),
        each_line: section.one("each-line"),
        temporary: section.one("temporary").unwrap_or(false),
        every: section.one("every"),
        tz: section.one("tz"),
        missed: section.one("missed"),
        overlap: section.one("overlap"),
        keep: section.one("keep"),
        dry_run: false,
        local: local_files(&mut section, each.filter(is_directory)),
    };
    errors.extend(section.finish());
    (form, errors)
}

fn local_files(section: &mut Section, each: Option<String>) -> LocalFiles {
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
        jsonl: section.one("jsonl"),
        upload: section.all("upload"),
        share: section.all("share"),
        wheels: section.one("wheels"),
        out: section.one("out"),
    }
}

fn steps(section: &mut Section) -> (BTreeMap<String, BatchForm>, Vec<String>) {
    const HINT: &str = "write each step as a table, such as [steps.convert]";
    let (mut steps, mut errors) = (BTreeMap::new(), Vec::new());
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

fn command(section: &mut Section) -> Vec<String> {
    match section.take("command") {
        None => Vec::new(),
        Some(Value::Array(words)) => words.iter().filter_map(|word| section.read("command", word)).collect(),
        Some(Value::String(program)) if !program.contains(char::is_whitespace) => vec![program],
        Some(_) => {
            let hint = r#"no shell splits the command: write a list of arguments, such as ["gzip", "-k", "{in}"], or use `script`"#;
            section.add_error("command", hint);
            Vec::new()
        }
    }
}

fn items(section: &mut Section) -> Option<Vec<ItemValues>> {
    let items = match section.take("items")? {
        Value::Array(items) => items,
        item => vec![item],
    };
    if items.is_empty() {
        section.add_error("items", "the list is empty");
    }
    let mut item = |item: &Value| match item {
        Value::Array(values) => {
            Some(ItemValues::Many(values.iter().filter_map(|value| section.read("items", value)).collect()))
        }
        value => section.read("items", value).map(ItemValues::One),
    };
    Some(items.iter().filter_map(&mut item).collect())
}

/// Reads `cores`, `memory` and `gpu`, and the table `needs`.
fn needs(section: &mut Section) -> BTreeMap<String, f64> {
    let named = ["cores", "memory", "gpu"].map(|key| Some((key, key.to_owned(), section.take(key)?)));
    let mut amounts: Vec<_> = named.into_iter().flatten().collect();
    match section.take("needs") {
        None => {}
        Some(Value::Table(table)) => amounts.extend(table.into_iter().map(|(name, it)| ("needs", name, it))),
        Some(_) => section.add_error("needs", "use a table of amounts, such as needs = { licence = 1 }"),
    }
    let mut needs = BTreeMap::new();
    for (key, name, amount) in amounts {
        let parsed = resource_entry(&name, &amount).and_then(|entry| {
            entry.strip_prefix("memory=").map_or(Ok(()), check_memory_unit)?;
            let parsed = entry.parse::<Resources>().map_err(|error| error.to_string())?;
            check_memory_need(&parsed).map(|()| parsed)
        });
        match parsed {
            Err(problem) => section.add_error(key, problem),
            Ok(_) if needs.contains_key(&name) => section.add_error(key, format!("{name} is given twice")),
            Ok(parsed) => needs.extend(parsed.iter().map(|(name, amount)| (name.to_owned(), amount))),
        }
    }
    needs
}

impl FromStr for PoolFraming {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "lines" => Ok(Self::Lines),
            "frames" => Ok(Self::Frames),
            _ => Err("use lines or frames"),
        }
    }
}
