//! Copies uploads and inputs into a slot's directory, and collects the files below `out/`.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use phalanx_jobs::items::{ChunkStore, ItemFailure, ItemRun, NamedFile};

use super::directory::{Directory, Owner, as_path, backdate};
use super::site::Site;
use crate::items::{
    FileQuota, Invocation, Spool, Template, blocking, disk_failure, is_incidental, not_a_file, read_inputs,
};

pub(super) async fn create(
    site: &Site,
    path: &[u8],
    is_executable: bool,
    owner: Owner,
) -> Result<File, ItemFailure> {
    let (directory, path) = (site.directory.clone(), as_path(path).to_owned());
    blocking(move || directory.create(&path, is_executable, owner)).await
}

pub(super) async fn append(mut file: File, piece: Bytes) -> Result<File, ItemFailure> {
    blocking(move || file.write_all(&piece).map(|()| file)).await
}

/// Fails if `bytes` exceed the size of the disk, so that the item does not wait for free space.
pub(super) fn check_capacity(site: &Site, bytes: u64) -> Result<(), ItemFailure> {
    let disk =
        rustix::fs::fstatvfs(&site.directory.0).map_err(|error| disk_failure(std::io::Error::from(error)))?;
    match disk.f_blocks.saturating_mul(disk.f_frsize) {
        // Some file systems report no sizes.
        capacity if capacity == 0 || bytes <= capacity => Ok(()),
        capacity => Err(disk_failure(format!("they have {bytes} bytes, but the disk holds only {capacity}"))),
    }
}

/// Gives a new slot its own copy of the uploads.
pub(super) async fn stage_uploads(
    site: &Site,
    template: &Template,
    store: &dyn ChunkStore,
    owner: Owner,
) -> Result<(), ItemFailure> {
    let sizes = template.command.uploads.iter().map(|upload| upload.content.size());
    check_capacity(site, sizes.fold(0, u64::saturating_add))?;
    let (spool, ranges) = template.uploads(store, &site.spools).await?;
    for (upload, range) in template.command.uploads.iter().zip(ranges) {
        let (mut file, mut range) =
            (create(site, &upload.path, upload.is_executable, owner).await?, range.clone());
        while let Some(piece) = spool.read(&mut range).await? {
            file = append(file, piece).await?;
        }
        blocking(move || backdate(&file)).await?;
    }
    Ok(())
}

/// Writes an item's input file, and creates the directories of its output paths.
pub(super) async fn stage_input(
    site: &Site,
    invocation: &Invocation,
    run: &ItemRun,
    owner: Owner,
) -> Result<(), ItemFailure> {
    if let (Some(path), Some(content)) = (&invocation.input, &run.item.file) {
        check_capacity(site, content.size())?;
        let (mut file, mut pieces) = (create(site, path, false, owner).await?, content.stream(&*run.store));
        while let Some(piece) = pieces.try_next().await? {
            file = append(file, piece).await?;
        }
        blocking(move || backdate(&file)).await?;
    }
    if invocation.directories.iter().all(|path| path == b"out") {
        return Ok(());
    }
    let (directory, paths) = (site.directory.clone(), invocation.directories.clone());
    blocking(move || {
        paths.iter().try_for_each(|path| directory.descend(as_path(path), Some(owner)).map(drop))
    })
    .await
}

/// Writes the files of the steps that the item's step waits for.
pub(super) async fn stage_step_inputs(
    site: &Site,
    run: &ItemRun,
    owner: Owner,
    bytes_max: u64,
) -> Result<(), ItemFailure> {
    let (mut inputs, mut bytes) = (read_inputs(run, bytes_max), 0);
    while let Some(NamedFile { path, is_executable, content }) = inputs.try_next().await? {
        if path.ends_with(b"/") {
            let directory = site.directory.clone();
            blocking(move || directory.descend(as_path(&path), Some(owner))).await?;
            continue;
        }
        bytes += content.size();
        check_capacity(site, bytes)?;
        let (mut file, mut pieces) =
            (create(site, &path, is_executable, owner).await?, content.stream(&*run.store));
        while let Some(piece) = pieces.try_next().await? {
            file = append(file, piece).await?;
        }
    }
    Ok(())
}

/// Returns a file that a pooled process has created in its directory.
pub(super) async fn leftover(site: &Site, template: &Template) -> Option<String> {
    let (directory, uploads) = (site.directory.clone(), template.command.uploads.clone());
    let search = move || {
        let mut found = None;
        directory.walk(&mut |_, path, metadata| {
            let bytes = path.as_os_str().as_bytes();
            if metadata.is_file()
                && !is_incidental(bytes)
                && uploads.iter().all(|upload| upload.path != bytes)
            {
                found = Some(path.to_string_lossy().into_owned());
            }
            Ok(found.is_none() && !is_incidental(bytes))
        })?;
        Ok(found)
    };
    blocking(search).await.ok()?
}

/// Stores the files below `out/`. A link or another special file fails the item.
pub(super) async fn collect(
    directory: Arc<Directory>,
    store: &dyn ChunkStore,
    owner: Owner,
    bytes_max: u64,
) -> Result<Vec<NamedFile>, ItemFailure> {
    let list = move || {
        let (out, mut files) = (directory.descend("out".as_ref(), None)?, FileQuota::new(bytes_max));
        let mut added = Ok(());
        let walked = out.walk(&mut |_, path, metadata| {
            if metadata.is_file() {
                added =
                    files.add(path.as_os_str().as_bytes(), metadata.mode(), metadata.len(), metadata.len());
            } else if !metadata.is_dir() {
                added = Err(not_a_file(&[b"out/", path.as_os_str().as_bytes()].concat()));
            }
            if added.is_ok() { Ok(true) } else { Err(io::Error::from(ErrorKind::QuotaExceeded)) }
        });
        match added {
            Ok(()) => walked.map(|()| Ok((Arc::new(out), files))),
            Err(failure) => Ok(Err(failure)),
        }
    };
    let (out, files) = blocking(list).await??;
    let open = move |path: Bytes, len: u64| {
        let out = out.clone();
        blocking(move || Ok((Arc::new(Spool::from_file(out.read(as_path(&path), owner)?, len)), 0..len)))
    };
    files.store(store, open).await
}
