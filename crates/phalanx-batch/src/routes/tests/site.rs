//! One worker with a temporary directory, a chunk store and a bucket in memory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::release::Release;
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::JobHandlers;
use phalanx_jobs::internal::{SecretRef, SecretValues};
use phalanx_jobs::items::s3::{
    Body, Bucket, Download, Object, Overwrite, Page, S3Access, S3Error, Terms, Upload, Version, Written,
};
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, ChunkHash, ChunkStore, ContentError, Item, ItemEnd, ItemRun, Launcher, UnixUser,
};
use phalanx_jobs::wire::ClassId;
use phalanx_transport::SystemEntropy;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::model::Spec;
use crate::model::error::BatchError;
use crate::model::in_place::InPlace;
use crate::model::s3::{S3Files, S3Input};
use crate::routes::{ClusterAccess, FoundWorker, ResultSource, RouteCall, Subject, WorkerRoutes};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Chunks,
    Shared,
    Bucket,
}

#[derive(Clone, Default)]
pub(super) struct Chunks(Arc<Mutex<BTreeMap<ChunkHash, Bytes>>>);

impl ChunkStore for Chunks {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.0.lock().unwrap().insert(blake3::hash(&chunk).into(), chunk);
        ready(Ok(())).boxed()
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        let chunk = self.0.lock().unwrap().get(&hash).cloned();
        ready(chunk.ok_or_else(|| ContentError("no such chunk".to_owned()))).boxed()
    }
}

impl ResultSource for Chunks {
    fn explain(&self, error: ContentError) -> BatchError {
        panic!("a result is unreadable: {error}");
    }
}

/// The bytes of an object, and the upload that has written them, unless the user has.
type StoredObject = (Bytes, Option<(Upload, Terms)>);

#[derive(Clone, Default)]
pub(super) struct Objects(Arc<Mutex<BTreeMap<String, StoredObject>>>);

impl Objects {
    pub(super) fn write(&self, key: &str, bytes: Bytes) {
        self.0.lock().unwrap().insert(key.to_owned(), (bytes, None));
    }
}

fn object(key: &str, bytes: &[u8]) -> Object {
    let version = Version::Etag(blake3::hash(bytes).to_string());
    Object { key: key.to_owned(), len: bytes.len() as u64, version }
}

impl S3Access for Objects {
    fn open(&self, _: &[u8], _: &str, _: Duration) -> Result<Arc<dyn Bucket>, S3Error> {
        Ok(Arc::new(self.clone()))
    }
}

impl Bucket for Objects {
    fn location(&self) -> &'static str {
        "memory"
    }

    /// Returns one object in each page.
    fn list<'a>(&'a self, prefix: &'a str, token: Option<&'a str>) -> BoxFuture<'a, Result<Page, S3Error>> {
        let objects = self.0.lock().unwrap();
        let mut rest =
            objects.iter().filter(|(key, _)| key.starts_with(prefix) && Some(key.as_str()) >= token);
        let first = rest.next().map(|(key, (bytes, _))| (object(key, bytes), UNIX_EPOCH));
        let next = rest.next().map(|(key, _)| key.clone());
        ready(Ok(Page { objects: Vec::from_iter(first), next })).boxed()
    }

    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Download, S3Error>> {
        let Some((bytes, _)) = self.0.lock().unwrap().get(key).cloned() else {
            return ready(Err(S3Error::Refused("no such object".to_owned()))).boxed();
        };
        let pieces = Vec::from_iter(bytes.chunks(CHUNK_BYTES).map(|piece| Ok(bytes.slice_ref(piece))));
        ready(Ok(Download {
            object: object(key, &bytes),
            is_settled: true,
            body: stream::iter(pieces).boxed(),
        }))
        .boxed()
    }

    fn check_writable<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), S3Error>> {
        ready(Ok(())).boxed()
    }

    fn put<'a>(
        &'a self,
        upload: &'a Upload,
        terms: Terms,
        mut body: Body<'a>,
    ) -> BoxFuture<'a, Result<Written, S3Error>> {
        Box::pin(async move {
            let existing = self.0.lock().unwrap().get(&upload.key).map(|(_, earlier)| earlier.clone());
            let written = match (existing, terms.overwrite) {
                (None, _) => Written::New,
                (Some(Some((old, old_terms))), _) if old.digest == upload.digest => {
                    if Some(old_terms.submitted_ms) > terms.renews_until_ms {
                        return Ok(Written::Unchanged);
                    }
                    Written::Unchanged
                }
                (Some(Some((_, old))), _)
                    if terms.keeps_later_results && old.submitted_ms > terms.submitted_ms =>
                {
                    return Ok(Written::Outdated);
                }
                (Some(Some(_)), Overwrite::Anything | Overwrite::Results) => Written::Superseded,
                (Some(None), Overwrite::Anything) => Written::Replaced,
                (Some(_), _) => return Ok(Written::Kept),
            };

            let mut bytes = Vec::new();
            while (bytes.len() as u64) < upload.len {
                bytes.extend_from_slice(&body.try_next().await?.unwrap());
            }
            self.0.lock().unwrap().insert(upload.key.clone(), (bytes.into(), Some((upload.clone(), terms))));
            Ok(written)
        })
    }
}

struct Tokio;

impl Spawn for Tokio {
    fn spawn(&self, work: BoxFuture<'static, ()>) {
        tokio::spawn(work);
    }

    fn spawn_user(&self, work: BoxFuture<'static, ()>) {
        tokio::spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
}

/// A launcher that allows every output directory. Each test brings its own attempt.
struct Class;

impl Launcher for Class {
    fn check(&self, _: &Bytes) -> Result<(), String> {
        Ok(())
    }

    fn items_max(&self) -> Option<usize> {
        None
    }

    fn check_output_directory(&self, _: &Path) -> Result<Option<UnixUser>, String> {
        Ok(None)
    }

    fn run(self: Arc<Self>, _: ItemRun) -> BoxFuture<'static, ItemEnd> {
        unreachable!()
    }

    fn release(&self, _: BatchId) {}
}

pub(super) struct Site {
    pub(super) kind: Kind,
    pub(super) chunks: Chunks,
    pub(super) objects: Objects,
    pub(super) release: Mutex<Release>,
    out: TempDir,
    worker: Mutex<WorkerRoutes>,
}

impl Site {
    pub(super) fn new(kind: Kind) -> Arc<Self> {
        let objects = Objects::default();
        let mut jobs = JobHandlers::default();
        jobs.set_s3(Arc::new(objects.clone()));

        Arc::new(Self {
            kind,
            chunks: Chunks::default(),
            objects,
            release: Mutex::new(Release::parse(env!("CARGO_PKG_VERSION")).unwrap()),
            out: tempfile::tempdir().unwrap(),
            worker: Mutex::new(WorkerRoutes::new(
                &jobs,
                Arc::new(SystemEntropy::new()),
                Arc::new(Tokio),
                false,
            )),
        })
    }

    /// Returns the spec of a batch on this site's route. A bucket has the inputs in `in/`, and the results in `out/`.
    pub(super) fn spec(&self, has_inputs: bool) -> Spec {
        let mut spec = Spec::new("test".to_owned(), ClassId { name: "test".into(), version: 1 });
        match self.kind {
            Kind::Chunks => {}
            Kind::Shared => {
                let directory = Bytes::copy_from_slice(self.out.path().as_os_str().as_encoded_bytes());
                let settings = InPlace { directory, ..InPlace::default() };
                fs::create_dir_all(settings.marker_path()).unwrap();
                spec.fields.set(&settings).unwrap();
            }
            Kind::Bucket => {
                let input = has_inputs.then(|| S3Input {
                    url: "s3://test/in".parse().unwrap(),
                    include: Vec::new(),
                    exclude: Vec::new(),
                    keeps_times: false,
                    is_scheduled: false,
                });
                let keys = SecretRef::new("KEYS", "s3").unwrap();
                spec.fields.set(&S3Files { keys, input, output: "s3://test/out".parse().ok() }).unwrap();
            }
        }
        spec
    }

    /// Runs `launch` as an attempt of `item`.
    pub(super) async fn attempt<F: Future<Output = ItemEnd> + Send + 'static>(
        &self,
        batch: BatchId,
        spec: Spec,
        item: Item,
        launch: impl FnOnce(ItemRun) -> F + Send + 'static,
    ) -> ItemEnd {
        let run = ItemRun {
            batch,
            owner: String::new(),
            template: Bytes::new(),
            index: 0,
            item,
            inputs: None,
            uploads: None,
            attempt: 1,
            tick: None,
            timeout: None,
            needs: Arc::default(),
            devices: Vec::new(),
            layout: phalanx_jobs::items::ItemLayout::default(),
            inheritance: phalanx_jobs::items::Inheritance::ALL,
            limits_threads: false,
            caches_outputs: false,
            is_followed: false,
            reactor: tokio::runtime::Handle::current(),
            stop: phalanx_jobs::items::StopSignal::default(),
            events: phalanx_jobs::items::EventSink::default(),
            on_exit: None,
            probe: phalanx_jobs::items::Probe::default(),
            secrets: Arc::default(),
            store: Arc::new(self.chunks.clone()),
            files: None,
        };

        let launch = |run| launch(run).map(Some).boxed();
        let work = self.worker.lock().unwrap().run(&Arc::new(spec), &Class, run, launch);
        work.await.unwrap()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.out.path().join(name)
    }

    /// Writes a file of the user's to the destination, or deletes one.
    pub(super) fn edit(&self, name: &str, text: Option<&'static str>) {
        let key = format!("out/{name}");
        match (self.kind, text) {
            (Kind::Bucket, Some(text)) => self.objects.write(&key, text.into()),
            (Kind::Bucket, None) => _ = self.objects.0.lock().unwrap().remove(&key),
            (_, Some(text)) => fs::write(self.path(name), text).unwrap(),
            (_, None) => fs::remove_file(self.path(name)).unwrap(),
        }
    }

    /// Returns the content of a file at the destination.
    pub(super) fn read(&self, name: &str) -> Option<Bytes> {
        if self.kind == Kind::Bucket {
            return self
                .objects
                .0
                .lock()
                .unwrap()
                .get(&format!("out/{name}"))
                .map(|(bytes, _)| bytes.clone());
        }
        fs::read(self.path(name)).ok().map(Bytes::from)
    }
}

impl ClusterAccess for Site {
    fn find_worker<'a>(
        &'a self,
        _: &'a [Spec],
        _: &'a [NodeId],
    ) -> BoxFuture<'a, Result<FoundWorker, String>> {
        let release = *self.release.lock().unwrap();
        ready(Ok(FoundWorker { name: "worker".parse().unwrap(), release, position: 0 })).boxed()
    }

    fn call<'a>(&'a self, _: &'a NodeId, call: RouteCall, _: Duration) -> BoxFuture<'a, Option<Bytes>> {
        let (reply, response) = oneshot::channel();
        let mut worker = self.worker.lock().unwrap();
        match call {
            RouteCall::Shared(call) => worker.serve_shared(call, Some(Arc::new(Class)), reply),
            RouteCall::Bucket(call) => worker.serve_bucket(call, reply),
        }
        response.map(Result::ok).boxed()
    }

    fn secret(&self, _: &SecretRef) -> Option<SecretValues> {
        Some(SecretValues::default())
    }

    fn results<'a>(&'a self, _: &'a Subject) -> Box<dyn ResultSource + 'a> {
        Box::new(self.chunks.clone())
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }
}
