//! Checks the structure of a [`BatchForm`], and orders the steps of a pipeline.

use std::collections::BTreeMap;
use std::path::PathBuf;

use phalanx_batch::internal::Timetable;
use phalanx_batch::{BatchError, Schedule};

use super::EDITION;
use super::error::FormError;
use super::keys::BatchForm;
use crate::text::likely_meant;

/// The names of some keys of a form, each with whether the key is set.
type Keys<const N: usize> = [(&'static str, bool); N];

fn first_set(keys: impl IntoIterator<Item = (&'static str, bool)>) -> Option<&'static str> {
    keys.into_iter().find(|(_, is_set)| *is_set).map(|(key, _)| key)
}

/// Fails with `problem` for the first of the `keys` that is set.
fn refuse(keys: impl IntoIterator<Item = (&'static str, bool)>, problem: &str) -> Result<(), FormError> {
    first_set(keys).map_or(Ok(()), |key| Err(FormError::new(key, problem)))
}

impl BatchForm {
    /// Validates the form, and returns its steps with their names. A batch without steps is returned as one step with an
    /// empty name.
    ///
    /// The steps of a pipeline include the settings that they inherit, and each comes after the steps that it depends on.
    /// In a returned step, `each` names the step that supplies the items, even if the form used `each_item` or `each_line`.
    /// With `join`, it names the first of the joined steps.
    ///
    /// # Errors
    /// Fails for an unknown step, and for keys that conflict or are in the wrong place. Cycles are not detected here, but
    /// by `plan_pipeline`.
    pub fn plan(&self) -> Result<Vec<(String, Self)>, FormError> {
        self.check_edition()?;
        refuse(self.upstream().map(|(key, _)| (key, true)), "only a step can refer to other steps")?;
        refuse([("temporary", self.temporary)], "only a step of a pipeline has this setting")?;
        if self.every.is_none() {
            refuse(self.schedule_keys(), "only a schedule has this setting: give `every` too")?;
        }
        refuse([("open", self.open && self.every.is_some())], "a schedule cannot start a queue")?;
        self.check_in_place()?;
        if self.steps.is_empty() {
            self.check_conflicts()?;
            return Ok(vec![(String::new(), self.clone())]);
        }
        let own = [
            ("command", !self.command.is_empty()),
            ("columns", !self.columns.is_empty()),
            ("stdout", self.stdout.is_some()),
            ("pool", self.pool.is_some()),
            ("script", self.script.is_some()),
            ("out-name", self.out_name.is_some()),
            ("file-columns", !self.local.file_columns.is_empty()),
            ("header", self.local.header),
            ("no-header", self.local.no_header),
            ("delimiter", self.local.delimiter.is_some()),
            ("null", self.local.null),
        ];
        refuse(
            own.into_iter().chain(self.directory_keys()).chain(self.sources()),
            "a pipeline has this setting only in its steps",
        )?;
        refuse([("open", self.open)], "a pipeline cannot be a queue")?;
        let mut steps = BTreeMap::new();
        for (name, step) in &self.steps {
            let step = self.inherit(step);
            self.check_step(name, &step).map_err(|error| match name.is_empty() {
                true => FormError::new("steps", error),
                false => error.in_step(name),
            })?;
            let each = step.upstream().find(|(key, _)| *key != "after").map(|(_, name)| name.clone());
            steps.insert(name.clone(), Self { each, ..step });
        }
        Ok(in_order(steps))
    }

    /// Returns the schedule, if `every` is set.
    ///
    /// # Errors
    /// Fails if the name is missing, a setting is invalid, or the expression never fires.
    pub fn schedule(&self) -> Result<Option<Schedule>, FormError> {
        let Some(every) = &self.every else { return Ok(None) };
        let at = |key| move |error: BatchError| FormError::new(key, error);
        let mut schedule = Schedule::new(self.name.clone().unwrap_or_default(), every);
        schedule.time_zone = self.tz.clone().unwrap_or(schedule.time_zone);
        Timetable::check_time_zone(&schedule.time_zone).map_err(at("tz"))?;
        Timetable::new(every, &schedule.time_zone).map_err(at("every"))?;
        if let Some(missed) = &self.missed {
            schedule.missed = missed.trim().to_ascii_lowercase().parse().map_err(at("missed"))?;
        }
        if let Some(overlap) = &self.overlap {
            schedule.overlap = overlap.trim().to_ascii_lowercase().parse().map_err(at("overlap"))?;
        }
        refuse([("name", self.name.is_none())], "a schedule needs a name")?;
        schedule.check().map_err(at("name"))?;
        schedule.keep = self.keep.unwrap_or(schedule.keep);
        schedule.check().map_err(at("keep"))?;
        Ok(Some(schedule))
    }

    /// Returns whether any key gives this batch or step its items.
    #[must_use]
    pub fn has_source(&self) -> bool {
        self.source_key().is_some()
    }

    /// Returns the key that gives this batch or step its items.
    #[must_use]
    pub fn source_key(&self) -> Option<&'static str> {
        first_set(self.sources())
    }

    /// Returns the steps that this one depends on, each with the key that names it.
    fn upstream(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let sources = [("each", &self.each), ("each-item", &self.each_item), ("each-line", &self.each_line)];
        let sources = sources.into_iter().filter_map(|(key, name)| Some((key, name.as_ref()?)));
        sources
            .chain(self.join.iter().map(|name| ("join", name)))
            .chain(self.after.iter().map(|name| ("after", name)))
    }

    fn directory_keys(&self) -> Keys<4> {
        [
            ("no-copy", self.local.no_copy),
            ("include", !self.local.include.is_empty()),
            ("exclude", !self.local.exclude.is_empty()),
            ("follow-links", self.local.follow_links),
        ]
    }

    fn sources(&self) -> Keys<9> {
        [
            ("join", !self.join.is_empty()),
            ("each-item", self.each_item.is_some()),
            ("each-line", self.each_line.is_some()),
            ("each", self.each.is_some() || self.local.each.is_some()),
            ("range", self.range.is_some()),
            ("items", self.items.as_ref().is_some_and(|items| !items.is_empty())),
            ("lines", self.local.lines.is_some()),
            ("csv", self.local.csv.is_some()),
            ("jsonl", self.local.jsonl.is_some()),
        ]
    }

    fn schedule_keys(&self) -> Keys<5> {
        [
            ("every", self.every.is_some()),
            ("tz", self.tz.is_some()),
            ("missed", self.missed.is_some()),
            ("overlap", self.overlap.is_some()),
            ("keep", self.keep.is_some()),
        ]
    }

    fn check_conflicts(&self) -> Result<(), FormError> {
        let mut sources = self.sources().into_iter().filter(|(_, is_set)| *is_set);
        if let Some((first, _)) = sources.next() {
            refuse(sources, &format!("the items already come from `{first}`: use only one source"))?;
        }
        // A batch without a source of items runs its command once. Refuse an empty list, so that it does not have that
        // effect.
        refuse([("items", self.items.is_some() && !self.has_source() && !self.open)], "the list is empty")?;
        let local = &self.local;
        refuse(
            self.directory_keys().into_iter().filter(|_| local.each.is_none()),
            "needs a directory in `each`",
        )?;
        refuse(
            [("script", self.script.is_some() && !self.command.is_empty())],
            "use `script` or `command`, not both",
        )?;
        let has_file_columns = !local.file_columns.is_empty();
        let lacks_rows =
            matches!(self.source_key(), Some("each" | "each-item" | "each-line" | "join" | "range"));
        refuse(
            [("file-columns", has_file_columns && lacks_rows)],
            "needs `csv`, `jsonl`, `lines` or `items`",
        )?;
        refuse([("null", local.null && local.lines.is_none())], "needs a file in `lines`")?;
        if local.csv.is_none() {
            let keys = [
                ("header", local.header),
                ("no-header", local.no_header),
                ("delimiter", local.delimiter.is_some()),
            ];
            refuse(keys, "needs a file in `csv`")?;
        }
        refuse([("header", local.header && local.no_header)], "cannot be combined with `no-header`")?;
        let uploads = self.dir.is_some() && !local.upload.is_empty();
        refuse([("cwd", uploads)], "uploads need a fresh directory: remove `cwd` or `upload`")?;
        let shares = self.dir.is_some() && !local.share.is_empty();
        refuse([("cwd", shares)], "shared files need a fresh directory: remove `cwd` or `share`")?;
        let has_requirements = !self.requirements.is_empty();
        refuse(
            [("requirements", has_requirements && self.image.is_some())],
            "cannot be combined with `image`",
        )?;
        let has_stray_wheels = local.wheels.is_some() && (!has_requirements || self.dir.is_some());
        refuse([("wheels", has_stray_wheels)], "needs `requirements`, and cannot be combined with `cwd`")?;
        let unpooled = [
            ("image", self.image.is_some()),
            ("stdout", self.stdout.is_some()),
            ("file-columns", has_file_columns),
            ("join", !self.join.is_empty()),
            ("each-item", self.each_item.is_some()),
        ];
        refuse(unpooled.into_iter().filter(|_| self.pool.is_some()), "cannot be combined with `pool`")
    }

    fn check_in_place(&self) -> Result<(), FormError> {
        if !self.local.in_place {
            return Ok(());
        }

        let has_image = self.steps.values().chain([self]).any(|step| step.image.is_some());
        let problem = if self.out.is_some() {
            "cannot be combined with an s3:// URL, to which workers upload the results in any case"
        } else if self.local.out.is_none() {
            "needs a directory for the results on the shared file system: add --out DIR, or use --no-copy for items that only read"
        } else if self.open {
            "cannot be combined with a queue: submit a batch for each set of items"
        } else if has_image {
            "cannot be combined with an image, because containers do not see the shared file system"
        } else {
            return Ok(());
        };
        Err(FormError::new("in-place", problem))
    }

    fn check_join(&self) -> Result<(), FormError> {
        let is_repeated = |(at, name)| self.join[..at].contains(name) || self.after.contains(name);
        let problem = match self.join.len() {
            0 => return Ok(()),
            1 => "needs at least two steps: use `each-item` for one".to_owned(),
            _ if self.join.iter().enumerate().any(is_repeated) => {
                "name each step only once in `join` and `after`".to_owned()
            }
            // A join matches items by name. Without an edition, an item's name may be its position, so unrelated items
            // would match.
            _ if !self.has_edition() => format!("needs `edition = {EDITION}` at the top of the file"),
            _ => return Ok(()),
        };
        Err(FormError::new("join", problem))
    }

    fn check_step(&self, name: &str, step: &Self) -> Result<(), FormError> {
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-');
        if name.is_empty() || !name.chars().all(is_allowed) {
            return Err(FormError::new("", "invalid name of a step: use ASCII letters, digits, '_' and '-'"));
        }
        let shared = [
            ("name", step.name.is_some()),
            ("edition", self.steps[name].edition.is_some()),
            ("steps", !step.steps.is_empty()),
            ("params", !self.steps[name].params.is_empty()),
            ("out", step.local.out.is_some() || step.out.is_some()),
            ("s3-secret", step.s3_secret.is_some()),
            ("in-place", step.local.in_place),
            ("dry_run", step.dry_run),
        ];
        refuse([("open", step.open)], "a pipeline cannot be a queue")?;
        let problem = "a step cannot have this setting: move it to the top, before the first step";
        refuse(shared.into_iter().chain(step.schedule_keys()), problem)?;
        step.check_conflicts()?;
        step.check_join()?;
        let names_step = |path: &PathBuf| path.to_str().is_some_and(|it| self.steps.contains_key(it));
        refuse(
            [("depends", self.steps[name].local.depends.iter().any(names_step))],
            "names a step instead of a path: use `after` to wait for the step, or write ./NAME for a file",
        )?;

        let Some((key, unknown)) = step.upstream().find(|(_, name)| !self.steps.contains_key(*name)) else {
            return Ok(());
        };
        let others = self.steps.keys().map(String::as_str).filter(|other| *other != name);
        let guess = likely_meant(unknown, others);
        let guess = guess.map(|it| format!(": did you mean {it:?}?")).unwrap_or_default();
        let directory = match key {
            "each" => format!(" (in a batch file, write \"{unknown}/\" for a directory)"),
            _ => String::new(),
        };
        Err(FormError::new(key, format!("unknown step {unknown:?}{guess}{directory}")))
    }
}

/// Sorts steps so that each comes after its dependencies. Steps that are in a cycle, or depend on one, come last.
fn in_order(mut left: BTreeMap<String, BatchForm>) -> Vec<(String, BatchForm)> {
    let mut ordered = Vec::new();
    loop {
        let is_ready = |step: &BatchForm| step.upstream().all(|(_, name)| !left.contains_key(name));
        let Some(name) = left.iter().find(|(_, step)| is_ready(step)).map(|(name, _)| name.clone()) else {
            break;
        };
        ordered.extend(left.remove_entry(&name));
    }
    ordered.extend(left);
    ordered
}
