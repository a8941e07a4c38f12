//! What a task knows about its program when it begins to watch it.

use std::path::PathBuf;

use super::class::InForce;
use super::protocol::Here;

/// What the task of a program is like.
pub(super) struct Task {
    /// How many writes wait, while its standard input is open.
    pub(super) stdin_waiting: Option<usize>,
    pub(super) has_terminal: bool,
    pub(super) must_succeed: bool,
}

/// How a task begins.
pub(super) enum Beginning {
    /// Its program is being started.
    Started(Started),
    /// Its program was kept.
    Kept(Found),
}

/// A program that was kept.
pub(super) struct Found {
    pub(super) here: Here,
    /// From where on its output is told.
    pub(super) from: u64,
    pub(super) folder: PathBuf,
    /// Whether it may not go on after all.
    pub(super) is_to_die: bool,
}

/// What is told when the program is there.
pub(super) struct Started {
    pub(super) in_force: InForce,
    pub(super) folder: String,
    pub(super) has_timeout: bool,
}
