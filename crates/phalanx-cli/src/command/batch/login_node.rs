//! Runs a batch that is submitted on a Slurm login node in the user's directory, as `sbatch` would.

use phalanx_commands::staging::part::{Part, resolve_directory};
use phalanx_commands::staging::uploads::as_path;
use phalanx_jobs::items::Piece;

use super::connection::Connection;
use crate::exit::Failure;
use crate::target::Target;

/// Stores the current directory in the commands that need no fresh one, if the workers share this machine's files.
pub(super) async fn pin_directory(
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
    let has_files = part.uploads.trees.iter().any(|tree| !tree.is_empty());
    if has_files || part.spec.is_cached() || part.command.image.is_some() {
        return Ok(());
    }
    let is_here = part.command.directory.is_none();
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
