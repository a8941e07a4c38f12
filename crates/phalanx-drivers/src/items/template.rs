//! Validates a batch's command template, and expands it for an item.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{Command, Item, ItemFailure, ItemRun, NamedFile, Piece, TreeEntry, Word};

use super::uploads::BatchFiles;
use super::{Cache, not_started};

/// The limits on the length of a path and of each of its components, as on Linux.
const PATH_BYTES_MAX: usize = 4_095;
const NAME_BYTES_MAX: usize = 255;

/// The limit on the size of the values in a command. The drivers check their own, lower limits after the expansion.
const EXPANDED_BYTES_MAX: usize = 16 << 20;

/// A valid command template.
#[derive(Debug)]
pub(crate) struct Template {
    pub(crate) command: Command,
    bytes_max: u64,
    pub(crate) files: BatchFiles,
}

/// A template after substitution. Paths are valid, and relative to the attempt's directory.
#[derive(Debug, Default)]
pub(crate) struct Invocation {
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) environment: BTreeMap<String, Vec<u8>>,
    /// The input files, with their ages.
    pub(crate) inputs: Vec<(NamedFile, u32)>,
    /// The directories below `out/` that the placeholders refer to.
    pub(crate) directories: SortedSet<Vec<u8>>,
    /// The name of the collected file that holds the standard output.
    pub(crate) stdout_file: Option<Bytes>,
}

impl Template {
    /// Decodes a template. The uploads and the input file may each have `bytes_max` bytes.
    pub(crate) fn decode(template: &[u8], bytes_max: u64, cache: &Arc<Cache>) -> Result<Self, String> {
        let command: Command = postcard::from_bytes(template).map_err(
            |_| "cannot decode the batch's command: submit a command, with a client of this version",
        )?;
        let template = Self { command, bytes_max, files: BatchFiles::new(cache) };
        template
            .check_uploads(template.command.uploads.iter().map(|file| (&*file.path, file.content.size())))?;
        let has_placeholders = template.command.pieces().any(|piece| !matches!(piece, Piece::Text(_)));
        if template.command.pool.is_some() && (has_placeholders || template.command.stdout_file.is_some()) {
            return Err(
                "a pooled process reads items from standard input: remove placeholders and output files"
                    .into(),
            );
        }
        Ok(template)
    }

    /// Checks the paths and the sizes of uploads.
    pub(crate) fn check_uploads<'a>(
        &self,
        uploads: impl Iterator<Item = (&'a [u8], u64)>,
    ) -> Result<(), String> {
        let (mut paths, mut bytes, bytes_max) = (SortedSet::new(), 0, self.bytes_max);
        for (path, size) in uploads {
            let top = valid(path)?.split(|byte| *byte == b'/').next().unwrap_or_default();
            let is_reserved =
                matches!(top, b"in" | b"out") || (top == b"inputs" && self.command.reads_inputs());
            if is_reserved || !paths.insert(path) {
                let path = path.escape_ascii();
                return Err(format!(
                    "the upload \"{path}\" collides with another upload, in/, inputs/ or out/: rename it, or skip \
                     it with --upload-exclude"
                ));
            }
            bytes = size.saturating_add(bytes);
        }
        if bytes > bytes_max {
            return Err(format!("the uploads exceed the worker's limit of {bytes_max} bytes for an item"));
        }
        Ok(())
    }

    /// Returns the words and environment variables for an item without values, to check what all items share.
    pub(crate) fn sample(&self) -> Invocation {
        self.substitute(|word| word.expand(0, &Item::default(), &Default::default(), b""))
    }

    fn substitute(&self, expand: impl Fn(&Word) -> Vec<u8> + Copy) -> Invocation {
        let environment = self.command.environment.iter().map(|(name, word)| (name.clone(), expand(word)));
        let words = self.command.words.iter().map(expand).collect();
        Invocation { words, environment: environment.collect(), ..Invocation::default() }
    }

    /// Expands the template for an attempt whose directory has the absolute path `directory`.
    pub(crate) fn expand(&self, run: &ItemRun, directory: &[u8]) -> Result<Invocation, ItemFailure> {
        self.check_expanded_size(&run.item)?;

        let expand = |word: &Word, directory| word.expand(run.index, &run.item, &run.layout, directory);
        let mut invocation = self.substitute(|word| expand(word, directory));
        let mut set = |name: &str, value: Vec<u8>| _ = invocation.environment.insert(name.to_owned(), value);
        set("PHALANX_BATCH", run.batch.to_string().into());
        run.devices.iter().for_each(|(name, value)| set(name, value.clone().into()));
        if self.command.pool.is_some() {
            return Ok(invocation);
        }
        if run.item.values.iter().any(|value| value.contains(&0)) {
            return Err(not_started(
                "the item contains a zero byte, which no argument can hold: pass it as a file",
            ));
        }
        set("PHALANX_ITEM", run.item.values.join(&b'\t'));
        if run.layout.shows_position(&self.command) {
            set("PHALANX_INDEX", (run.index + 1).to_string().into());
        }
        set("PHALANX_ATTEMPT", run.attempt.to_string().into());
        invocation.inputs = self.inputs(run).map_err(not_started)?;
        if run.item.file.is_some() || run.layout.input_root.is_some() || run.layout.out_name.is_some() {
            for piece in self.command.pieces().filter(|piece| matches!(piece, Piece::Out(_))) {
                valid(&run.item.name(run.index, &run.layout)).map_err(not_started)?;
                let path = expand(&Word(vec![piece.clone()]), b"");
                let end = path.iter().rposition(|byte| *byte == b'/').unwrap_or(1);
                invocation.directories.insert(path[1..end].to_vec());
            }
        }
        if let Some(word) = &self.command.stdout_file {
            let path = word.expand_name(run.index, &run.item, &run.layout);
            let is_absolute = matches!(word.0.first(), Some(Piece::Out(_) | Piece::OutDirectory));
            let path = path.strip_prefix(b"/out/").filter(|_| is_absolute).unwrap_or(&path);
            let path = valid(path.strip_prefix(b"./").unwrap_or(path)).map_err(not_started)?;
            invocation.stdout_file = Some(Bytes::copy_from_slice(path));
        }
        Ok(invocation)
    }

    /// Refuses an item whose values would expand to far more than a program accepts, before that memory is allocated.
    fn check_expanded_size(&self, item: &Item) -> Result<(), ItemFailure> {
        let size = |piece: &Piece| match piece {
            Piece::Value(position, _) => item.values.get(*position as usize).map_or(0, Bytes::len),
            Piece::In | Piece::Out(_) => item.values.iter().map(Bytes::len).sum(),
            _ => 0,
        };
        if self.command.pieces().map(size).sum::<usize>() > EXPANDED_BYTES_MAX {
            return Err(not_started("the item's values make the command too long: pass them as files"));
        }
        Ok(())
    }

    /// Returns the files of an item, with their paths in the attempt's directory.
    fn inputs(&self, ItemRun { item, layout, .. }: &ItemRun) -> Result<Vec<(NamedFile, u32)>, String> {
        if !item.origins().is_empty() {
            return Ok(Vec::new());
        }

        let path = item.values.first().cloned().unwrap_or_default();
        let single = item.file.clone().map(|content| (NamedFile { path, is_executable: false, content }, 0));
        let mut files = layout.file_list(item).map_or_else(|| Vec::from_iter(single), |list| list.files);
        if files.iter().map(|(file, _)| file.content.size()).fold(0, u64::saturating_add) > self.bytes_max {
            return Err(format!("the input exceeds the worker's limit of {} bytes", self.bytes_max));
        }
        for (file, _) in &mut files {
            valid(file.directory_path().as_ref().unwrap_or(&file.path))?;
            file.path = [b"in/", &file.path[..]].concat().into();
        }
        Ok(files)
    }
}

impl Invocation {
    /// Returns the entries that only this attempt has: its input files, and the directories of its output paths.
    pub(crate) fn entries(&self) -> Vec<TreeEntry> {
        let input = self.inputs.iter().map(|(file, age)| TreeEntry::of_input(file.clone(), *age));
        let directories = self.directories.iter().filter(|path| *path != b"out");
        directories.map(|path| TreeEntry::Directory(path.clone().into())).chain(input).collect()
    }
}

/// Returns `path` if it stays below the directory that it is relative to.
pub(super) fn valid(path: &[u8]) -> Result<&[u8], String> {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX;
    if path.len() <= PATH_BYTES_MAX && !path.contains(&0) && path.split(|byte| *byte == b'/').all(is_name) {
        return Ok(path);
    }
    let path = path[..path.len().min(NAME_BYTES_MAX)].escape_ascii();
    Err(format!("the path \"{path}\" is invalid: use a relative path without `.`, `..` or overlong names"))
}
