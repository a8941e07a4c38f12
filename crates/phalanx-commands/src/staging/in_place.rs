//! Prepares a batch that reads and writes its files on a shared file system.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use phalanx_base::Entropy;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{
    InPlace, ListedInput, PROTECTED_INPUTS, Place, SideDirectory, Status, create_side_directory,
};
use phalanx_jobs::items::Feed;
use phalanx_transport::SystemEntropy;

use super::directory::refuse_url;
use super::pages::Pages;
use super::part::Part;
use crate::error::invalid;
use crate::text::escape;

/// The hidden directory by which workers recognize the output directory. It is deleted on drop, unless the cluster has
/// accepted its batch.
pub struct Marker {
    path: PathBuf,
    owner_path: PathBuf,
    /// The output directory and those of its parents that did not exist, from the innermost.
    created: Vec<PathBuf>,
    side_directory: Option<PathBuf>,
    is_submitted: AtomicBool,
}

impl Marker {
    /// Creates the marker in `out` or in its side directory. Returns it with the settings that all steps share.
    fn create(out: &Path, has_side_directory: bool) -> io::Result<(Self, InPlace)> {
        let out = std::path::absolute(out)?;
        let created = out.ancestors().take_while(|path| !path.exists()).map(Path::to_owned).collect();
        if out.is_file() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        fs::create_dir_all(&out)?;
        let out = out.canonicalize()?;

        let side_directory = has_side_directory.then(|| create_side_directory(&out)).transpose()?;
        let mut settings = InPlace {
            directory: bytes(&out),
            marker: SystemEntropy::new().bits64(),
            side_directory: side_directory.as_deref().map(bytes),
            ..InPlace::default()
        };
        let marker = Self {
            path: settings.marker_path(),
            owner_path: settings.owner_path(),
            created,
            side_directory,
            is_submitted: false.into(),
        };
        fs::create_dir(&marker.path)?;

        let metadata = marker.path.metadata()?;
        // The side directory may still have a default ACL that the user has since removed from `out`.
        let mode = mode_of_new_directory(&out.join(marker.path.file_name().unwrap_or_default()));
        settings.umask = !mode.unwrap_or(metadata.mode()) & 0o777;
        settings.submitted_at = Some(metadata.mtime());
        let current = std::env::current_dir().ok().filter(|current| current.starts_with(&out));
        settings.current_directory = current.as_deref().map(bytes);

        // The marker gets the mode of the output directory, so that the workers' user can write to it too. The error is
        // ignored, because some file systems have no modes.
        let _ = fs::set_permissions(
            &marker.path,
            fs::Permissions::from_mode(out.metadata()?.mode() & 0o2777 | 0o700),
        );
        Ok((marker, settings))
    }

    /// Leaves the marker to the cluster.
    pub(super) fn hand_over(&self) {
        self.is_submitted.store(true, Ordering::Relaxed);
    }

    /// Returns a note if a worker has shown that the results will belong to another Unix user than the submitter.
    pub(super) fn owner_note(&self) -> Option<String> {
        let owner = self.owner_path.symlink_metadata().ok()?.uid();
        if owner == self.path.metadata().ok()?.uid() {
            return None;
        }
        Some(format!(
            "the results will belong to the workers' Unix user with the ID {owner}; to change or delete them yourself, give \
             the output directory a group that you both have, make it setgid, and submit with umask 002"
        ))
    }

    /// Deletes the marker and the hidden files in it. Call this once a cluster that ends with the command has stopped.
    pub fn remove(&self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        if !*self.is_submitted.get_mut() {
            self.remove();
            // These fail unless a directory is empty.
            let _ = self.side_directory.iter().try_for_each(fs::remove_dir);
            let _ = self.created.iter().try_for_each(fs::remove_dir);
        }
    }
}

/// Returns the mode that a new directory gets at `path`, unless none can be created there.
fn mode_of_new_directory(path: &Path) -> Option<u32> {
    fs::create_dir(path).ok()?;
    let metadata = path.metadata();
    let _ = fs::remove_dir(path);
    Some(metadata.ok()?.mode())
}

fn bytes(path: &Path) -> Bytes {
    Bytes::copy_from_slice(path.as_os_str().as_bytes())
}

/// Writes the list of the inputs that a result could replace.
fn list_inputs(marker: &Marker, out: &Path, parts: &[Part]) -> io::Result<()> {
    let is_inside = |path: Option<&Path>| {
        path.and_then(|it| it.canonicalize().ok()).is_some_and(|it| it.starts_with(out))
    };

    let mut list = Vec::new();
    for input in parts.iter().flat_map(|part| &part.inputs) {
        let input = std::path::absolute(input)?;
        if is_inside(Some(&input)) || is_inside(input.parent()) {
            list.extend_from_slice(input.as_os_str().as_bytes());
            list.push(0);
        }
    }
    if list.is_empty() {
        return Ok(());
    }

    let path = marker.path.join(PROTECTED_INPUTS);
    fs::write(&path, list)?;
    let _ = fs::set_permissions(&path, fs::Permissions::from_mode(0o644));
    Ok(())
}

/// Makes a batch or the steps of a pipeline write to `out`.
pub(super) fn attach(parts: &mut [Part], out: &Path, is_schedule: bool) -> Result<(), BatchError> {
    refuse_url(out)?;
    let unusable = |error| invalid(format!("cannot write to the directory {}: {error}", out.display()));
    let (marker, mut settings) =
        Marker::create(out, parts[0].spec.has::<SideDirectory>()).map_err(unusable)?;
    list_inputs(&marker, settings.path(), parts).map_err(unusable)?;
    let marker = Arc::new(marker);

    settings.is_hashed = parts.len() > 1 || parts[0].spec.is_cached();
    if is_schedule {
        settings.submitted_at = None;
    }
    let splitters = parts.iter().filter(|part| part.spec.layout().feed == Feed::Line);
    let split = Vec::from_iter(splitters.filter_map(|part| part.spec.step.as_ref()?.each.clone()));

    for part in parts {
        let own = InPlace {
            input_directory: part.source.root.as_deref().map(bytes),
            stores_chunks: part.spec.step.as_ref().is_some_and(|step| split.contains(&step.name)),
            ..settings.clone()
        };
        part.spec.fields.set(&own).map_err(invalid)?;
        if own.side_directory.is_some() {
            part.spec.fields.set(&SideDirectory { path: own.side_directory }).map_err(invalid)?;
        }
        part.marker = Some(marker.clone());
    }
    Ok(())
}

/// Makes each run of a schedule list the directories of `--each` again, instead of taking the files that they have now.
pub(super) fn list_at_each_tick(parts: &mut [Part]) -> Result<(), BatchError> {
    if parts.iter().all(|part| part.source.directory.is_none()) {
        return Ok(());
    }

    for part in parts {
        let directory = part.source.directory.take();
        if directory.is_some() {
            part.source.root = None;
            part.source.pages = Pages::default();
            part.is_local = false;
        }
        part.spec.fields.set(&ListedInput(directory)).map_err(invalid)?;
    }
    Ok(())
}

/// Refuses to download the results of an in-place batch.
pub fn refuse_download(status: &Status) -> Result<(), BatchError> {
    let Place::Shared(settings) = status.parts()[0].spec.route().results else { return Ok(()) };
    Err(invalid(format!(
        "batch {} writes its files to {}, and the cluster has no copies: wait for the batch, and read them there",
        status.spec.name,
        escape::bytes(&settings.directory)
    )))
}
