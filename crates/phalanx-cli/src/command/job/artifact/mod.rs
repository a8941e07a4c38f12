//! Hashes the local artifacts of a job file, and uploads the chunks that the cluster lacks.

mod source;

use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use phalanx::{BatchError, Batches};
use phalanx_base::sorted::SortedSet;
use phalanx_batch::internal::{ArtifactRequest, HASHES_MAX, Request, Response};
use phalanx_jobs::items::artifact::{Artifact, SEPARATOR, Tree};
use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, ContentWriter};
use phalanx_operator::forms::{ApiError, Size};
use tokio::runtime::Handle;
use toml::Value;

use self::source::Source;
use crate::exit::Failure;

/// The interval at which an upload renews its artifacts. The cluster keeps an unused one for an hour.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

/// A hashed artifact whose files are on this machine.
#[derive(Debug, Clone)]
pub(super) struct LocalArtifact {
    source: Source,
    artifact: Artifact,
    chunks: Vec<ChunkHash>,
}

/// Replaces the local paths in a job file's `artifacts` with references, and adds them to `local`. Removes those that
/// cannot be read, and returns their errors.
pub(super) fn resolve(
    table: &mut toml::Table,
    job_file: Option<&Path>,
    local: &mut Vec<LocalArtifact>,
) -> Vec<String> {
    let values = match table.remove("artifacts") {
        None => return Vec::new(),
        Some(Value::Array(values)) => values,
        Some(value) => vec![value],
    };
    let (mut tree, mut resolved, mut errors) = (Tree::default(), Vec::new(), Vec::new());
    for value in values {
        if value.as_str().is_some_and(|text| text.contains(SEPARATOR)) {
            resolved.push(value);
            continue;
        }
        match Source::parse(&value, job_file).and_then(|source| hash(source, &mut tree)) {
            Ok(hashed) => {
                resolved.push(hashed.artifact.to_string().into());
                local.push(hashed);
            }
            Err(error) => errors.push(format!("artifacts: {error}")),
        }
    }
    table.insert("artifacts".to_owned(), resolved.into());
    errors
}

/// Writes an artifact to `store`. `wait` runs a future to its end.
fn write(
    source: &Source,
    tree: &mut Tree,
    store: &dyn ChunkStore,
    wait: &dyn Fn(BoxFuture<'_, ()>),
) -> io::Result<Content> {
    let (mut writer, mut result) = (ContentWriter::new(store), Ok(Content::default()));
    source.pack(tree, &mut |bytes| {
        let mut written = Ok(());
        wait(async { written = writer.write(bytes).await }.boxed());
        written.map_err(io::Error::other)
    })?;
    wait(async { result = writer.finish().await }.boxed());
    result.map_err(io::Error::other)
}

fn hash(source: Source, tree: &mut Tree) -> Result<LocalArtifact, String> {
    let recorder = Recorder::default();
    // The recorder never waits.
    let wait = |mut work: BoxFuture<'_, ()>| while work.as_mut().now_or_never().is_none() {};
    let content = write(&source, tree, &recorder, &wait);
    let content = content.map_err(|error| format!("{}: {error}", source.path.display()))?;
    let Content::Stored { len, hash } = content else { return Err("the artifact has no chunks".to_owned()) };
    let chunks = recorder.0.into_inner().unwrap_or_else(PoisonError::into_inner).into_iter().collect();
    Ok(LocalArtifact { artifact: Artifact { name: source.name(), len, hash }, source, chunks })
}

/// A store that keeps only the hashes of its chunks.
#[derive(Default)]
struct Recorder(Mutex<SortedSet<ChunkHash>>);

impl ChunkStore for Recorder {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(blake3::hash(&chunk).into());
        ready(Ok(())).boxed()
    }

    fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        ready(Err(ContentError("the chunk was not stored".to_owned()))).boxed()
    }
}

/// The cluster's copy of one artifact.
#[derive(Clone)]
struct Remote {
    batches: Batches,
    class: String,
    hash: ChunkHash,
}

impl Remote {
    async fn call(&self, request: ArtifactRequest) -> Result<Response, BatchError> {
        self.batches.call(Request::Artifact { class: self.class.clone(), hash: self.hash, request }).await
    }

    async fn missing(&self, chunks: &[ChunkHash]) -> Result<SortedSet<ChunkHash>, BatchError> {
        let mut missing = SortedSet::new();
        for page in chunks.chunks(HASHES_MAX) {
            match self.call(ArtifactRequest::Missing(page.to_vec())).await? {
                Response::Hashes(hashes) => missing.extend(hashes),
                _ => missing.extend(page),
            }
        }
        Ok(missing)
    }
}

/// A store that sends each missing chunk once, and keeps the error of a failed request.
struct Uploader {
    remote: Remote,
    missing: Mutex<SortedSet<ChunkHash>>,
    error: std::sync::OnceLock<BatchError>,
}

impl ChunkStore for Uploader {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        let hash = blake3::hash(&chunk);
        let is_missing = self.missing.lock().unwrap_or_else(PoisonError::into_inner).remove(hash.as_bytes());
        Box::pin(async move {
            if is_missing && let Err(error) = self.remote.call(ArtifactRequest::Put(chunk)).await {
                return Err(ContentError(self.error.get_or_init(|| error).to_string()));
            }
            Ok(())
        })
    }

    fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        ready(Err(ContentError("an upload cannot be read".to_owned()))).boxed()
    }
}

/// Returns once all artifacts are durable, and a job of `class` may refer to them.
pub(super) async fn upload(batches: Batches, class: &str, local: &[LocalArtifact]) -> Result<(), Failure> {
    let remote = |it: &LocalArtifact| Remote {
        batches: batches.clone(),
        class: class.to_owned(),
        hash: it.artifact.hash,
    };
    for (position, current) in local.iter().enumerate() {
        let mut uploaded = pin!(upload_one(remote(current), current));
        let result = loop {
            if let Ok(result) = tokio::time::timeout(RENEWAL_INTERVAL, &mut uploaded).await {
                break result;
            }
            renew(local[..=position].iter().map(remote).collect()).await;
        };
        result.map_err(|error| {
            let failure = Failure::from(error);
            let name = &current.artifact.name;
            Failure::new(failure.exit(), format!("cannot upload {name}, so the job is unchanged: {failure}"))
        })?;
    }
    Ok(())
}

async fn renew(remotes: Vec<Remote>) {
    for remote in remotes {
        // If an artifact expires, the cluster refuses the job.
        let _ = remote.call(ArtifactRequest::Begin).await;
    }
}

async fn upload_one(remote: Remote, local: &LocalArtifact) -> Result<(), ApiError> {
    let LocalArtifact { source, artifact, chunks } = local;
    remote.call(ArtifactRequest::Begin).await?;
    let missing = remote.missing(chunks).await?;
    if !missing.is_empty() {
        let bytes = artifact.len.min((missing.len() * CHUNK_BYTES) as u64);
        errln!("uploading {} ({})", artifact.name, Size(bytes));
        let uploader =
            Uploader { remote: remote.clone(), missing: missing.into(), error: Default::default() };
        let (source, runtime) = (source.clone(), Handle::current());
        let work = move || {
            let written = write(&source, &mut Tree::default(), &uploader, &|work| runtime.block_on(work));
            uploader.error.into_inner().map_or(written.map_err(ApiError::failed), |error| Err(error.into()))
        };
        if tokio::task::spawn_blocking(work).await.map_err(ApiError::failed)?? != artifact.content() {
            return Err(ApiError::failed("its files have changed during the upload: apply the job again"));
        }
        if !remote.missing(chunks).await?.is_empty() {
            return Err(ApiError::failed("a control node has failed during the upload: apply the job again"));
        }
    }
    Ok(remote.call(ArtifactRequest::Finish(artifact.len)).await.map(drop)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;

    use tar::{Builder, EntryType, Header};

    use super::*;

    fn references(directory: &Path, list: &str) -> Result<Value, String> {
        let mut table = toml::from_str(&format!("artifacts = [{list}]")).unwrap();
        match &resolve(&mut table, Some(&directory.join("job.toml")), &mut Vec::new())[..] {
            [] => Ok(table["artifacts"].clone()),
            errors => Err(errors.join("\n")),
        }
    }

    /// Returns an archive of one entry, whose path is not validated.
    fn archive(path: &str, kind: EntryType, link: &str, len: u64) -> Vec<u8> {
        let (mut header, mut builder) = (Header::new_gnu(), Builder::new(Vec::new()));
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(link).unwrap();
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_size(len);
        header.set_cksum();
        builder.append(&header, &b"hello"[..len.min(5) as usize]).unwrap();
        builder.into_inner().unwrap()
    }

    #[test]
    fn only_paths_contents_and_executable_bits_change_the_hash() {
        let root = tempfile::tempdir().unwrap();
        let (root, hash) = (root.path(), |list| references(root.path(), list).unwrap()[0].to_string());
        let hash = |list| hash(list).split_once(SEPARATOR).unwrap().1.to_owned();
        fs::write(root.join("a"), "hello").unwrap();
        let first = hash("'.'");
        fs::write(root.join("job.toml"), "count = 2").unwrap();
        assert_eq!([hash("'.'"), hash("'./a'")], [first.clone(), first.clone()]);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&archive("./a", EntryType::Regular, "", 5)).unwrap();
        fs::write(root.join("a.tgz"), gzip.finish().unwrap()).unwrap();
        assert_eq!(hash("'a.tgz'"), first);
        assert_ne!(hash("{ source = 'a', destination = 'b' }"), first);
        assert_eq!(
            hash("{ source = 'a', destination = 'b/' }"),
            hash("{ source = 'a', destination = 'b/a' }")
        );
        assert!(references(root, "'a', 'a.tgz'").unwrap_err().contains("occurs twice"));
    }

    #[test]
    fn unsafe_and_damaged_archives_are_refused() {
        let root = tempfile::tempdir().unwrap();
        let valid = archive("a", EntryType::Regular, "", 5);
        let mut sparse = Builder::new(Vec::new());
        sparse.append_pax_extensions([("GNU.sparse.major", &b"1"[..])]).unwrap();
        for (bytes, expected) in [
            ([&sparse.get_ref()[..], &valid[..]].concat(), "sparse file"),
            (archive("../a", EntryType::Regular, "", 5), "contains `..`"),
            (archive("/a", EntryType::Regular, "", 5), "is absolute"),
            (archive("a", EntryType::Symlink, "../b", 0), "may lead out"),
            (archive("a", EntryType::Link, "/b", 0), "may lead out"),
            (archive("a", EntryType::Fifo, "", 0), "not a regular file"),
            (archive("a", EntryType::Regular, "", 1 << 40), "at most 16 GiB"),
            (valid[..514].to_vec(), "truncated"),
            (valid[..1_024].to_vec(), "not a complete"),
            (vec![b'x'; 2_000], "not a complete"),
        ] {
            fs::write(root.path().join("a.tar"), bytes).unwrap();
            let error = references(root.path(), "'a.tar'").unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
