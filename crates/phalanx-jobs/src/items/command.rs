//! The command template of a batch whose items are processes or containers.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Item, ItemLayout, NamedFile};

/// The template of a batch of the class `process` or `docker`.
///
/// Each attempt has a fresh directory that holds the uploads, the input file below `in/`, and `out/`. The regular files
/// below `out/` are collected if the attempt succeeds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The program and its arguments.
    pub words: Vec<Word>,
    /// Additional environment variables.
    pub environment: BTreeMap<String, Word>,
    /// The working directory on the worker, or `None` for the attempt's own directory.
    pub directory: Option<String>,
    /// The files that every attempt finds in its directory. If the batch has [`Uploads`](super::Uploads), this is a
    /// copy for workers of 0.1.13, or only names the program.
    pub uploads: Vec<NamedFile>,
    /// The path below `out/` that receives the standard output, if any.
    pub stdout_file: Option<Word>,
    /// The protocol of a process that handles many items, or `None` for one process per item.
    pub pool: Option<Pool>,
    /// The container image, for the class `docker`.
    pub image: Option<String>,
}

impl Command {
    /// The entry of [`environment`](Self::environment) that holds the text of a `requirements.txt`. A worker removes
    /// it, and runs the program in a Python environment with those packages.
    pub const REQUIREMENTS: &str = "PHALANX_REQUIREMENTS";

    /// Returns whether an argument or an environment variable has [`Piece::Inputs`]. Only then are those files shipped.
    #[must_use]
    pub fn reads_inputs(&self) -> bool {
        self.pieces().any(|piece| *piece == Piece::Inputs)
    }

    /// Returns whether the command has `{out}` or `{outdir}`, or collects its standard output as a file.
    #[must_use]
    pub fn writes_files(&self) -> bool {
        self.stdout_file.is_some()
            || self.pieces().any(|piece| matches!(piece, Piece::Out(_) | Piece::OutDirectory))
    }

    /// Returns whether an argument or the value of an environment variable contains the name of `variable`.
    #[must_use]
    pub fn mentions(&self, variable: &str) -> bool {
        self.pieces()
            .any(|it| matches!(it, Piece::Text(text) if String::from_utf8_lossy(text).contains(variable)))
    }

    /// Returns the texts and placeholders of the arguments and the environment variables.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.words.iter().chain(self.environment.values()).flat_map(|word| &word.0)
    }
}

/// The framing of items and results on the standard input and output of a pooled process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pool {
    /// One line for each item and each result.
    Lines,
    /// Length-prefixed frames.
    Frames,
}

/// One argument, whose pieces are concatenated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Word(pub Vec<Piece>);

/// Literal text or a placeholder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Piece {
    /// Literal text.
    Text(Bytes),
    /// The item's value at this position, counted from 0.
    Value(u32, Transform),
    /// The item's number, counted from 1.
    Number,
    /// The path of the input file. Without a shipped file, it is the item's first value.
    In,
    /// A path below `out/` whose directory exists: the item's [name](Item::name).
    Out(Transform),
    /// The path of `out/`.
    OutDirectory,
    /// The path of `inputs/`, which has a directory of files for each step that a pipeline's step waits for.
    Inputs,
    /// The path of `in/`. Only a batch with [`Feed::Item`](super::Feed::Item) has it, which 0.1.13 never runs.
    InDirectory,
}

/// The part of a path that a placeholder selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transform {
    /// `{}`
    Whole,
    /// `{.}`
    NoExtension,
    /// `{/}`
    Name,
    /// `{//}`
    Directory,
    /// `{/.}`
    Stem,
}

impl Transform {
    pub(super) fn apply(self, path: &[u8]) -> &[u8] {
        let name = path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        let dot = path[name..].iter().rposition(|byte| *byte == b'.').filter(|dot| *dot > 0);
        let end = dot.map_or(path.len(), |dot| name + dot);
        match self {
            Self::Whole => path,
            Self::NoExtension => &path[..end],
            Self::Name => &path[name..],
            Self::Directory if name == 0 => b".",
            Self::Directory => &path[..(name - 1).max(1)],
            Self::Stem => &path[name..end],
        }
    }
}

impl Word {
    /// Returns the name of an output file. An input file that is not shipped has an absolute path, which is invalid at
    /// the start of a name and after a slash. Those places get the relative path, as they do for a shipped file.
    #[must_use]
    pub fn expand_name(&self, index: u64, item: &Item, layout: &ItemLayout) -> Vec<u8> {
        let Some(relative) = layout.relative_path(item) else { return self.expand(index, item, layout, b"") };

        let mut name = Vec::new();
        for piece in &self.0 {
            match piece {
                Piece::Value(0, transform) if name.is_empty() || name.ends_with(b"/") => {
                    name.extend_from_slice(transform.apply(&relative));
                }
                _ => name.extend(Self(vec![piece.clone()]).expand(index, item, layout, b"")),
            }
        }
        name
    }

    /// Returns the argument for the item at `index`, whose attempt has `directory`.
    #[must_use]
    pub fn expand(&self, index: u64, item: &Item, layout: &ItemLayout, directory: &[u8]) -> Vec<u8> {
        let value = |position: u32| item.values.get(position as usize).map_or(&[][..], |value| value);
        let input_path = |position: u32, name: &[u8]| {
            let origin = item.origins().into_iter().find(|origin| origin.position == position);
            origin.map_or_else(|| [directory, b"/in/", name].concat(), |origin| origin.path.into())
        };

        let mut word = Vec::new();
        let mut add = |parts: &[&[u8]]| parts.iter().for_each(|part| word.extend_from_slice(part));
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => add(&[text]),
                Piece::Value(position, transform) => match layout.column_path(item, *position) {
                    Some(path) if *transform == Transform::Whole => add(&[&input_path(*position, &path)]),
                    _ => add(&[transform.apply(value(*position))]),
                },
                Piece::Number => add(&[(index + 1).to_string().as_bytes()]),
                Piece::In => {
                    let position = layout.file_columns.first().copied().unwrap_or(0);
                    match layout.input_name(item) {
                        Some(name) => add(&[&input_path(position, &name)]),
                        None => add(&[value(position)]),
                    }
                }
                Piece::Out(transform) => {
                    let transform = if layout.has_extension(item) { *transform } else { Transform::Whole };
                    add(&[directory, b"/out/", transform.apply(&item.name(index, layout))])
                }
                Piece::OutDirectory => add(&[directory, b"/out"]),
                Piece::Inputs => add(&[directory, b"/inputs"]),
                Piece::InDirectory => add(&[directory, b"/in"]),
            }
        }
        word
    }
}
