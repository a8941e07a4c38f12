//! A control node and three workers that store objects and files, each in its own process.

use std::path::Path;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use phalanx::{Control, DataPolicy, DataSet, NodeId, Secret, SystemEntropy};
use tokio::time::Instant;

use crate::Failure;
use crate::helper::Helper;
use crate::order::{Measurement, Order};

/// The number of workers, which is also the number of replicas.
const REPLICAS: u8 = 3;

/// The number of concurrent object writes, the same as in `phalanx data put -r`.
const OBJECTS_AT_ONCE: usize = 1_024;

const SET: &str = "bench";

/// The processes of the storage benchmarks.
pub(crate) struct Stores {
    control: Helper,
    _workers: Vec<Helper>,
}

impl Stores {
    /// Starts the processes. Each worker gets a data directory in `parent`.
    pub(crate) fn start(parent: &Path) -> Result<Self, Failure> {
        let secret = Secret::generate(&SystemEntropy::new()).expose();
        let control = Helper::role("control", &[&secret, "control-0", "", "1"])?;
        let workers = workers().map(|name| {
            let directory = parent.join(name.as_str());
            std::fs::create_dir_all(&directory)?;
            Helper::role("store", &[&secret, name.as_str(), &control.greeting, &directory.to_string_lossy()])
        });
        let _workers = workers.collect::<Result<Vec<_>, _>>()?;
        Ok(Self { control, _workers })
    }

    /// Has the control node run a benchmark command, and returns the measurement.
    pub(crate) fn measure(&mut self, order: &Order) -> Result<Measurement, Failure> {
        self.control.execute(order)
    }
}

fn workers() -> impl Iterator<Item = NodeId> {
    (0..REPLICAS).filter_map(|number| format!("store-{number}").parse().ok())
}

/// Stores every file of a directory as an object with a replica on each worker.
pub(super) async fn put_objects(control: &Control, from: &str, to: &str) -> Result<Measurement, Failure> {
    let set = set(control).await?;
    let files = std::fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()?;
    let count = files.len();
    let begin = Instant::now();
    let written = stream::iter(files).map(|file| {
        let (set, name) = (set.clone(), format!("{to}/{}", file.file_name().to_string_lossy()));
        async move { set.put_file(&name, file.path()).await.map(|kept| kept.entry.bytes()) }
    });
    let written = written.buffer_unordered(OBJECTS_AT_ONCE);
    let bytes: u64 = written.try_fold(0, |sum, bytes| async move { Ok(sum + bytes) }).await?;
    Ok(figures(count, bytes, begin))
}

/// Returns the benchmark's set. On first use, creates it and writes one object to wait until its replicas are
/// placed.
pub(super) async fn set(control: &Control) -> Result<DataSet, Failure> {
    let sets = control.data_sets();
    let (set, name) = (control.data(SET)?, control.data(SET)?.name().clone());
    if sets.known(&name).is_none() {
        sets.create(&name, DataPolicy::new(REPLICAS)).await?;
        set.put("first", Bytes::from_static(b"it is there")).await?;
    }
    Ok(set)
}

/// Sends a file or directory to every worker, as `phalanx cp` does.
#[cfg(unix)]
pub(super) async fn fan_out(control: &Control, from: &str, to: &str) -> Result<Measurement, Failure> {
    let workers: Vec<_> = workers().map(|name| control.worker(name)).collect();
    let begin = Instant::now();
    let sent = phalanx_drivers::files::put_many(&workers, from, super::ROOT, to).await?;
    let bytes = sent.results.into_values().collect::<Result<Vec<_>, _>>()?.first().map_or(0, |one| one.bytes);
    Ok(figures(1, bytes, begin))
}

#[cfg(not(unix))]
pub(super) async fn fan_out(_: &Control, _: &str, _: &str) -> Result<Measurement, Failure> {
    Err("file transfers are only supported on Unix".into())
}

fn figures(count: usize, bytes: u64, begin: Instant) -> Measurement {
    let seconds = begin.elapsed().as_secs_f64();
    Measurement { calls: count as f64, bytes: bytes as f64, seconds, ..Measurement::default() }
}
