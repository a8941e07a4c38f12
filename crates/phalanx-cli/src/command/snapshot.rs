//! `phalanx snapshot`: back up the cluster state to a file, and restore it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use clap::{Args, Subcommand};
use phalanx_operator::api::Context;
use phalanx_operator::api::state::snapshots::{self, SnapshotFileView};

use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{FormatArguments, plural, print};
use crate::target::Target;
use phalanx_operator::{SnapshotReferences, list_names};

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Save a consistent copy of the cluster state to a file
    #[command(after_help = "\
The file is not encrypted, and includes job specs and application data. Only its owner can read it. An existing \
file is replaced once the new one is complete. A snapshot lacks the files of batches, schedules and artifacts; \
`phalanx backup save` includes them.
Example: phalanx snapshot save backup.snap")]
    Save {
        /// The file to write
        file: LocalPath,
        /// Copy the connected node's replica without a quorum; it may lack acknowledged writes
        #[arg(long)]
        stale: bool,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Replace the cluster state with a snapshot
    #[command(after_help = "\
Verifies the file, and then replaces the state in one step. Changes since the snapshot are lost, and all locks \
end. Current credentials, revocations and drains are kept, and so are the jobs and data sets that the snapshot \
lacks.
Example: phalanx snapshot restore backup.snap")]
    Restore {
        /// A file that `phalanx snapshot save` has written
        file: LocalPath,
        /// Accept a snapshot of a cluster with another name
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Save { file, .. } if file.as_os_str() == "-" => Err(Failure::usage(
                "a snapshot cannot be written to standard output; give the path of a file",
            )),
            Command::Save { file, stale, target, format } => {
                let saved = save(&target.context().await?, stale, &file).await?;
                warn_of_omissions(&file);
                format.print(&saved, |saved| print(&format!("saved {}\n", describe(saved))))
            }
            Command::Restore { file, force, target, format } => {
                let opened = File::open(&file)
                    .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
                let restored = snapshots::restore(&target.context().await?, force, opened).await?;
                warn_of_omissions(&file);
                format.print(&restored, |it| print(&format!("restored {}\n", describe(&it.snapshot))))
            }
        }
    }
}

/// Downloads a snapshot to a private file beside `path`, and renames that file once it is synced.
async fn save(cx: &Context, stale: bool, path: &Path) -> Result<SnapshotFileView, Failure> {
    let failed = |error: io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    // The rename would replace a device such as /dev/stdout.
    if fs::symlink_metadata(path).is_ok_and(|existing| !existing.is_file()) {
        return Err(Failure::usage(format!("{} is not a regular file; choose another path", path.display())));
    }
    let partial = std::path::absolute(path).map_err(failed)?;
    let partial = partial.with_added_extension(format!("partial-{}", std::process::id()));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial).map_err(failed)?;
    let publish = || {
        file.sync_all()?;
        fs::rename(&partial, path)?;
        partial.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    let saved = snapshots::save(cx, stale, &file).await.map_err(Failure::from);
    saved.and_then(|saved| publish().map(|()| saved).map_err(failed)).inspect_err(|_| {
        let _ = fs::remove_file(&partial);
    })
}

fn warn_of_omissions(path: &Path) {
    let references = match SnapshotReferences::read(path) {
        Ok(references) => references,
        Err(error) => {
            errln!("warning: cannot determine which files and results the snapshot lacks: {error}");
            return;
        }
    };

    if !references.holders.is_empty() {
        errln!(
            "warning: a snapshot lacks the files of batches, schedules and artifacts ({}); `phalanx backup` saves and \
             restores them too",
            list_names(&references.holders)
        );
    }
    if !references.omitted_results.is_empty() {
        errln!(
            "warning: this snapshot omits results of {}, because older results and long outputs are stored outside \
             the cluster state; use `phalanx backup save DIR` to include them",
            list_names(&references.omitted_results)
        );
    }
}

fn describe(snapshot: &SnapshotFileView) -> String {
    let SnapshotFileView { cluster, taken, revision, keys, needs } = snapshot;
    let needs = needs.as_ref().map(|version| format!(", for version {version} or later")).unwrap_or_default();
    format!("{} of the cluster {cluster} at revision {revision}, taken {taken}{needs}", plural(*keys, "key"))
}
