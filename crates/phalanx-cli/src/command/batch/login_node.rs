//! Runs a batch that is submitted on a Slurm login node in the user's directory, as `sbatch` would.

use std::path::{self, Path};

use phalanx::BatchErrorKind;
use phalanx_batch::internal::{Request, Response};
use phalanx_jobs::items::Piece;
use phalanx_operator::forms::ApiError;

use super::connection::Connection;
use super::submit::Part;
use super::uploads::as_path;
use crate::exit::Failure;
use crate::target::Target;

/// Stores the current directory in the commands that need no fresh one, if the workers share this machine's files.
pub(super) async fn pin_directory(
    target: &Target,
    connection: &Connection,
    parts: &mut [Part],
) -> Result<(), Failure> {
    if !target.is_socket() {
        return Ok(());
    }
    match connection.retry(Request::SharesFiles).await {
        Ok(Response::SharesFiles(true)) => parts.iter_mut().try_for_each(pin),
        Err(error) if error.kind() != BatchErrorKind::Unsupported => Err(ApiError::from(error).into()),
        _ => Ok(()),
    }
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

/// Makes the working directory of a command without uploads absolute.
pub(super) fn resolve_directory(Part { spec, command, .. }: &mut Part) -> Result<(), Failure> {
    let path = path::absolute(command.directory.as_deref().unwrap_or(".")).ok();
    let problem = "the current directory is missing, or its path is not UTF-8: give an absolute --cwd";
    let path = path.as_deref().and_then(Path::to_str).ok_or_else(|| Failure::usage(problem))?;
    command.directory = Some(path.to_owned());
    spec.template = postcard::to_extend(command, Vec::new()).map_err(Failure::failed)?.into();
    Ok(())
}
