//! Runs a batch that is submitted on a Slurm login node with the user's directory and search paths, as `sbatch` would.

use phalanx_commands::staging::environment::pass_search_paths;
use phalanx_commands::staging::part::{Part, resolve_directory};
use phalanx_commands::staging::uploads::as_path;
use phalanx_jobs::items::Piece;

use super::connection::Connection;
use crate::exit::Failure;
use crate::target::Target;

/// If the workers share this machine's files, stores the search paths in the commands, and the current directory in those
/// that need no fresh one.
pub(super) async fn use_login_context(
    target: &Target,
    connection: &Connection,
    parts: &mut [Part],
) -> Result<(), Failure> {
    if target.is_socket() && connection.batches.shares_files().await? {
        parts.iter_mut().try_for_each(pin)?;
    }
    Ok(())
}

fn pin(part: &mut Part) -> Result<(), Failure> {
    if part.command.image.is_some() {
        return Ok(());
    }
    pass_search_paths(part)?;

    let is_here = part.command.directory.is_none();
    let has_files = part.uploads.trees.iter().any(|tree| !tree.is_empty());
    if has_files || part.spec.is_cached() || (is_here && !part.spec.inheritance().directory) {
        return Ok(());
    }
    resolve_directory(part)?;
    // Otherwise the mistake would show only after the wait for an allocation. An earlier step may build the program.
    if let Some([Piece::Text(program)]) = part.command.words.first().map(|word| &word.0[..])
        && (is_here && part.spec.step.is_none() && program.starts_with(b"./") && !as_path(program).exists())
    {
        let program = as_path(program).display();
        return Err(Failure::failed(format!(
            "the program {program} was not found, so nothing was submitted"
        )));
    }
    Ok(())
}
