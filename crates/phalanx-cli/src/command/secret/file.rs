//! Replaces a secret file atomically, so that a reader sees either the old or the new contents.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use phalanx::Secrets;
use zeroize::Zeroizing;

use crate::credential::SecretText;
use crate::exit::Failure;
use crate::login::create;

/// A secret file that has been read and can be replaced.
pub(super) struct SecretsFile {
    /// The path as the user gave it, with symbolic links unresolved.
    path: PathBuf,
    secrets: Secrets,
}

impl SecretsFile {
    pub(super) fn open(path: PathBuf) -> Result<Self, Failure> {
        let text = SecretText::from_file(&path)?;
        if let Some(warning) = &text.warning {
            errln!("phalanx: {warning}");
        }
        Ok(Self { secrets: text.secrets()?, path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn secrets(&self) -> &Secrets {
        &self.secrets
    }

    /// Atomically replaces the file's contents with `secrets`, preserving its owner and mode.
    pub(super) fn replace(&self, secrets: &Secrets) -> Result<(), Failure> {
        replace(&self.path, secrets).map_err(|error| {
            Failure::failed(format!("cannot replace {}: {error}; the file is unchanged", self.path.display()))
        })
    }
}

fn replace(path: &Path, secrets: &Secrets) -> io::Result<()> {
    // Resolve symbolic links, so that the target is replaced and not the link.
    let path = fs::canonicalize(path)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = TemporaryFile(path.with_file_name(format!(".{name}.{}", std::process::id())));
    let former = fs::metadata(&path)?;
    let mut file = create(&temporary.0)?;
    let present = file.metadata()?;
    if (present.uid(), present.gid()) != (former.uid(), former.gid()) {
        fchown(&file, Some(former.uid()), Some(former.gid()))?;
    }
    file.set_permissions(former.permissions())?;
    let text = crate::login::read_text(&path)?;
    for comment in text.lines().filter(|line| line.trim_start().starts_with('#')) {
        writeln!(file, "{comment}")?;
    }
    file.write_all(Zeroizing::new(secrets.expose() + "\n").as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary.0, &path)?;
    // Sync the directory, so that the rename survives a power failure. Errors are ignored: the file is
    // already in place, and some file systems do not support this.
    let _ = path.parent().map(|directory| File::open(directory)?.sync_all());
    Ok(())
}

/// The path of a temporary file, which is deleted on drop unless it has been renamed into place.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // This fails harmlessly if the file has been renamed.
        let _ = fs::remove_file(&self.0);
    }
}
