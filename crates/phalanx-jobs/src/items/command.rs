//! The command template of a batch whose items are processes or containers.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Item, NamedFile};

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
    /// A path below `out/` whose directory exists: the input file's relative path, or else the item's number.
    Out(Transform),
    /// The path of `out/`.
    OutDirectory,
    /// The path of `inputs/`, which has a directory of files for each step that a pipeline's step waits for.
    Inputs,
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
    fn apply(self, path: &[u8]) -> &[u8] {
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
    /// Returns the argument for the item at `index`, whose attempt has `directory`. See [`Item::name`] for
    /// `input_root`.
    #[must_use]
    pub fn expand(&self, index: u64, item: &Item, input_root: Option<&[u8]>, directory: &[u8]) -> Vec<u8> {
        let number = (index + 1).to_string();
        let value = |position: u32| item.values.get(position as usize).map_or(&[][..], |value| value);
        let name = &*item.name(index, input_root);
        let parts = self.0.iter().flat_map(|piece| -> [&[u8]; 3] {
            match piece {
                Piece::Text(text) => [text, b"", b""],
                Piece::Value(position, transform) => [transform.apply(value(*position)), b"", b""],
                Piece::Number => [number.as_bytes(), b"", b""],
                Piece::In if item.file.is_none() => [value(0), b"", b""],
                Piece::In => [directory, b"/in/", name],
                Piece::Out(transform) => [directory, b"/out/", transform.apply(name)],
                Piece::OutDirectory => [directory, b"/out", b""],
                Piece::Inputs => [directory, b"/inputs", b""],
            }
        });
        parts.flatten().copied().collect()
    }
}
