//! Remembers what the keys of a cached batch were made of, so that a dry run can say what has changed since.
//!
//! The records only explain. A missing or damaged one changes no result.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_batch::internal::CacheSalt;
use phalanx_jobs::items::{TreeEntry, ValueNames};
use serde::{Deserialize, Serialize};

use super::definition::Definition;
use super::dependencies::Dependency;
use super::part::Part;
use super::user_records;
use crate::form::FIRST_EDITION;
use crate::local_files::local_context;
use crate::text::{abridged_list, escape};

/// The number of files for all records. A record replaces any other that falls into its file.
const SLOTS: u16 = 4_096;

/// The inputs that the keys of all items of a batch or step share.
#[derive(Serialize, Deserialize)]
pub struct KeyInputs {
    /// The hash by which the next run finds the record.
    lineage: [u8; 32],
    /// The hash of each input, by its name in messages.
    hashes: BTreeMap<String, [u8; 32]>,
}

fn hash(value: impl Serialize) -> [u8; 32] {
    blake3::hash(&postcard::to_vec(&value).unwrap_or_default()).into()
}

impl KeyInputs {
    /// Returns `None` unless the part is cached. `is_local` says whether it uses the cache on this machine.
    pub fn of(definition: &Definition, part: &Part, is_local: bool) -> Option<Self> {
        let Part { spec, command, .. } = part;
        let step = spec.step.as_ref().map_or("", |step| &step.name);
        let (_, form) = definition.form.plan().ok()?.into_iter().find(|(name, _)| name == step)?;
        let salt: CacheSalt = form.cache_salt()?;

        let lineage = hash((definition.lineage(), step, is_local, definition.has_hosts));
        let mut this = Self { lineage, hashes: BTreeMap::new() };
        for (position, word) in command.words.iter().enumerate() {
            match position {
                _ if form.script.is_some() => this.add("the script", &command.words),
                0 => this.add("the program's name", word),
                _ => this.add(format!("argument {position}"), word),
            }
        }
        if is_local
            && command.image.is_none()
            && let Some(context) = local_context(command)
        {
            this.add("the installed program", context.programs);
            for (name, value) in context.variables {
                this.add(format!("the variable {}", escape::bytes(&name)), value);
            }
        }
        for (name, word) in &command.environment {
            this.add(format!("the variable {}", escape::line(name)), word);
        }

        this.add_files(part);
        this.add("the salt", salt);
        // The later editions give the same results as the first.
        this.add("the edition", form.edition.map(|_| FIRST_EDITION));
        this.add("the image", &command.image);
        this.add("the selector", &spec.selector);
        this.add("the columns", &spec.columns);
        this.add(
            "the names of the outputs",
            (spec.layout(), spec.fields.get::<ValueNames>().ok(), &command.stdout_file),
        );
        Some(this)
    }

    fn add(&mut self, name: impl Into<String>, value: impl Serialize) {
        self.hashes.insert(name.into(), hash(value));
    }

    fn add_files(&mut self, part: &Part) {
        for entry in part.uploads.trees.iter().flatten() {
            let name = format!("the upload {}", escape::bytes(entry.path()));
            match entry {
                TreeEntry::File(file, _) => self.add(name, (file.is_executable, file.content.token())),
                other => self.add(name, other),
            }
        }
        for Dependency { path, content, generation, .. } in &part.dependencies {
            self.add(
                format!("the dependency {}", escape::line(&path.to_string_lossy())),
                (content, generation),
            );
        }
    }

    /// Returns a hash of all inputs, and of the batch's origin.
    pub(super) fn digest(&self) -> blake3::Hash {
        hash(self).into()
    }

    fn record_name(&self) -> String {
        format!("last-runs/{}", u16::from_le_bytes([self.lineage[0], self.lineage[1]]) % SLOTS)
    }

    /// Records these inputs as those of the last run.
    pub fn save(&self) {
        user_records::write(&self.record_name(), self);
    }

    fn last(&self) -> Option<Self> {
        user_records::read::<Self>(&self.record_name()).filter(|last| last.lineage == self.lineage)
    }

    /// Returns why items of the part have no cached result.
    pub fn explain(&self, part: &Part) -> String {
        let Some(last) = self.last() else { return "no earlier run from this directory is known".to_owned() };
        let names: BTreeSet<&String> = self.hashes.keys().chain(last.hashes.keys()).collect();
        let changed =
            Vec::from_iter(names.into_iter().filter(|name| self.hashes.get(*name) != last.hashes.get(*name)));
        if !changed.is_empty() {
            return format!("changed since the last run: {}", abridged_list(&changed));
        }

        let steps = match &part.spec.awaited_steps()[..] {
            [] => String::new(),
            steps => format!(", {} has new results", abridged_list(steps)),
        };
        format!(
            "the definition is unchanged, so their own values or files are new{steps}, or no result was kept"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_stable() {
        let inputs = KeyInputs { lineage: [0x11; 32], hashes: [("n".to_owned(), [7; 32])].into() };
        let bytes = [&[0x11; 32][..], &[1, 1, b'n'], &[7; 32]].concat();
        assert_eq!(postcard::to_vec(&inputs).unwrap(), bytes);
        assert_eq!(inputs.record_name(), "last-runs/273");
    }
}
