//! Reading, listing and writing objects while replicas are stale, empty, frozen, damaged or on an older
//! version.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream;
use phalanx::prelude::*;
use phalanx::{Copies, DataError, DataPolicy, DataReading, DataServer, DataSet, ReplicaStoreConfig, SetName};
use phalanx::{SystemWallClock, WallClock};
use phalanx_data::wire::{CopyAnswer, CopyError, CopyQuestion, CopyTask, CopyTaskEnd};
use tempfile::TempDir;
use tests::{CLUSTER_NAME, Cluster, until, within};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The worker fails every request.
    Down,
    /// The worker never responds.
    Frozen,
    /// The worker refuses all writes, including repairs.
    Behind,
    /// The worker ends each transfer after 100,000 bytes.
    Truncating,
    /// The worker behaves like version 0.1.12, which reports no status and verifies nothing, and flips a bit
    /// in each object.
    OldAndCorrupt,
    /// The worker behaves like version 0.1.12.
    Old,
}

/// A real data server wrapped in an injectable fault.
#[derive(Clone)]
struct Faulty(Arc<Mutex<(Fault, DataServer)>>);

impl Faulty {
    async fn enter(&self) -> Result<(Fault, DataServer), CopyError> {
        let (fault, server) = self.0.lock().unwrap().clone();
        match fault {
            Fault::Down => Err(CopyError::Interrupted),
            Fault::Frozen => std::future::pending().await,
            _ => Ok((fault, server)),
        }
    }
}

fn flipped(content: &[u8]) -> Bytes {
    let mut content = content.to_vec();
    content[1] ^= 1;
    content.into()
}

impl JobHandler<Copies> for Faulty {
    async fn request(&self, cx: RequestContext, request: CopyQuestion) -> Result<CopyAnswer, CopyError> {
        let (fault, server) = self.enter().await?;
        if fault == Fault::Behind && matches!(request, CopyQuestion::Write { .. }) {
            return Err(CopyError::Interrupted);
        }
        let is_probe = matches!(&request, CopyQuestion::Read { names, .. } if names[0].0.as_str() == "probe");
        let mut answer = server.request(cx, request).await?;
        if let (CopyAnswer::Read(found), Fault::Old | Fault::OldAndCorrupt, true) =
            (&mut answer, fault, is_probe)
        {
            found[0] = None;
            for found in found.iter_mut().flatten().filter(|_| fault == Fault::OldAndCorrupt) {
                found.content = found.content.as_deref().map(flipped);
            }
        }
        Ok(answer)
    }

    async fn task(&self, cx: TaskContext<Copies>, task: CopyTask) -> Result<CopyTaskEnd, CopyError> {
        let (fault, server) = self.enter().await?;
        if !matches!((&task, fault), (CopyTask::Give { .. }, Fault::Truncating | Fault::OldAndCorrupt)) {
            return server.task(cx, task).await;
        }
        let mut transfer = cx.outgoing().await.ok_or(CopyError::Interrupted)?;
        let from: usize = postcard::from_bytes(transfer.note()).unwrap();
        let content = match fault {
            Fault::Truncating => large().slice(from..large().len().min(from + 100_000)),
            _ => flipped(&large()).slice(from..),
        };
        let _ = transfer.send(content).await;
        let _ = transfer.finish().await;
        Ok(CopyTaskEnd::Given)
    }
}

fn large() -> Bytes {
    (0..700_000_u32).map(|at| (at % 251) as u8).collect()
}

fn server(directory: &TempDir, name: &str, ahead_ms: u64) -> DataServer {
    let config = ReplicaStoreConfig { cluster: CLUSTER_NAME.to_owned(), bytes_max: 1 << 30 };
    DataServer::open(directory.path().join(name), config, move || SystemWallClock.unix_ms() + ahead_ms)
        .unwrap()
}

/// A cluster of three faulty workers that each hold a replica of one set.
struct Fleet {
    set: DataSet,
    workers: [Faulty; 3],
    _cluster: Cluster,
    directory: TempDir,
}

impl Fleet {
    async fn start() -> Self {
        Self::with(DataPolicy::new(3)).await
    }

    async fn with(policy: DataPolicy) -> Self {
        let (directory, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::start(&["athens"], &[]).await);
        let names = ["ant", "bee", "cat"];
        let workers =
            names.map(|name| Faulty(Arc::new(Mutex::new((Fault::None, server(&directory, name, 0))))));
        for (name, worker) in names.iter().zip(&workers) {
            let builder = cluster.worker_builder(name).job::<Copies>(worker.clone());
            cluster.adopt_worker(builder.start().await.unwrap());
        }
        cluster.formed().await;
        let (control, name) = (cluster.control("athens"), SetName::new("films").unwrap());
        control.data_sets().create(&name, policy).await.unwrap();
        until("each shard has three replicas", async || {
            let shards = control.data_sets().status(&name).await;
            shards.is_ok_and(|shards| shards.iter().all(|shard| shard.whole_copies() == 3))
        })
        .await;
        Self { set: control.data("films").unwrap(), workers, _cluster: cluster, directory }
    }

    fn inject(&self, faults: [Fault; 3]) {
        self.workers.iter().zip(faults).for_each(|(worker, fault)| worker.0.lock().unwrap().0 = fault);
    }

    async fn put_everywhere(&self, name: &str, content: impl Into<Bytes>) {
        self.set.put(name, content).await.unwrap();
        until("all replicas have the object", async || {
            self.set.whereabouts(name).await.unwrap().workers.len() == 3
        })
        .await;
    }

    async fn names(&self) -> Result<Vec<String>, DataError> {
        let (mut listing, mut names) = (self.set.list("").await?, Vec::new());
        while let Some(object) = listing.try_next().await? {
            names.push(object.name.to_string());
        }
        Ok(names)
    }
}

/// Reads an object to its end. Returns the bytes that were read, and the result.
async fn drain(mut reading: DataReading) -> (Vec<u8>, Result<(), DataError>) {
    let mut content = Vec::new();
    loop {
        match reading.next().await {
            Ok(Some(chunk)) => content.extend(chunk),
            end => return (content, end.map(drop)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_or_empty_replica_is_never_trusted_alone() {
    let fleet = Fleet::start().await;
    let set = &fleet.set;
    fleet.put_everywhere("changed", "old").await;
    fleet.put_everywhere("removed", "old").await;
    fleet.inject([Fault::Behind, Fault::None, Fault::None]);
    // Put all objects in one shard, so that its listing has several pages.
    let in_shard = |name: &String| phalanx_data::Part::of(&name.parse().unwrap()).number() == 0;
    let mut names: Vec<String> = (0..).map(|at| format!("new/{at:05}")).filter(in_shard).take(450).collect();
    try_join_all(names.iter().map(|name| set.put(name, "new"))).await.unwrap();
    set.put("changed", "new").await.unwrap();
    set.remove("removed").await.unwrap();
    names.insert(0, "changed".to_owned());

    for faults in [[Fault::Behind, Fault::None, Fault::Down], [Fault::Behind, Fault::Down, Fault::Old]] {
        fleet.inject(faults);
        assert_eq!(fleet.names().await.unwrap(), names);
        assert!(!set.open("changed").await.unwrap().may_be_stale());
        assert_eq!(set.get("changed").await.unwrap(), "new");
        assert!(matches!(set.get("removed").await, Err(DataError::NotFound(_))));
    }

    fleet.inject([Fault::Behind, Fault::None, Fault::Down]);
    fleet.workers[0].0.lock().unwrap().1 = server(&fleet.directory, "emptied", 0);
    assert!(matches!(fleet.names().await, Err(DataError::Incomplete { .. })));
    assert!(matches!(set.get("never").await, Err(DataError::NotFoundYet { .. })));
    let last = set.open("changed").await.unwrap();
    assert!(last.may_be_stale());
    assert_eq!(drain(last).await, (b"new".to_vec(), Ok(())));
    fleet.inject([Fault::Behind, Fault::None, Fault::None]);
    assert_eq!(fleet.names().await.unwrap(), names);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_data_is_never_returned_as_complete() {
    let fleet = Fleet::start().await;
    let set = &fleet.set;
    fleet.put_everywhere("small", "small").await;
    fleet.put_everywhere("large", large()).await;
    let read = async |from: usize, to: usize| {
        let (content, end) = drain(set.open("large").await.unwrap().range(from as u64..to as u64)).await;
        assert_eq!(end.is_ok(), content.len() == to - from, "{end:?}");
        assert!(end.is_err() || content == large()[from..to]);
        end.is_ok()
    };
    let ranges = [(0, large().len()), (0, 8), (300_001, 650_000)];
    for (fault, is_readable) in
        [(Fault::None, true), (Fault::Old, true), (Fault::Truncating, true), (Fault::OldAndCorrupt, false)]
    {
        fleet.inject([fault; 3]);
        for (from, to) in ranges {
            assert_eq!(read(from, to).await, is_readable, "{fault:?} {from}..{to}");
        }
    }
    assert!(matches!(set.get("small").await, Err(DataError::Unreadable { .. })));

    fleet.inject([Fault::OldAndCorrupt, Fault::OldAndCorrupt, Fault::Old]);
    let file = fleet.directory.path().join("n".repeat(255));
    for _ in 0..4 {
        assert_eq!(set.get("small").await.unwrap(), "small");
        assert!(set.get("large").await.unwrap() == large());
        set.get_file("large", &file).await.unwrap();
        assert!(std::fs::read(&file).unwrap() == large());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_worker_stalls_no_operation() {
    let fleet = Fleet::start().await;
    let set = &fleet.set;
    fleet.inject([Fault::Frozen, Fault::None, Fault::None]);
    let length = DataSet::STREAM_BUFFER_BYTES + 1;
    let chunks = || stream::iter([Ok(Bytes::from(vec![7; length]))]);
    // Both operations must finish before a single request to the frozen worker would time out.
    within(Duration::from_secs(9), "a write and a listing complete", async {
        set.put("large", large()).await.unwrap();
        assert_eq!(fleet.names().await.unwrap(), ["large"]);
    })
    .await;
    let kept = set.put_stream("relayed", Some(length as u64), chunks()).await.unwrap();
    assert_eq!((kept.entry.bytes(), kept.workers.len()), (length as u64, 2));

    let short = set.put_stream("short", Some(9), stream::iter([Ok(Bytes::from("cut"))])).await;
    assert!(matches!(short, Err(DataError::Input { .. })), "{short:?}");
    assert!(matches!(set.get("short").await, Err(DataError::NotFound(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn older_version_never_replaces_damaged_one() {
    let fleet = Fleet::start().await;
    let set = &fleet.set;
    fleet.put_everywhere("small", "old").await;
    fleet.put_everywhere("large", "old").await;
    fleet.inject([Fault::Behind, Fault::None, Fault::None]);
    for (name, content) in [("small", Bytes::from("new")), ("large", large()), ("only", large())] {
        set.put(name, content).await.unwrap();
    }
    let name = "small".parse().unwrap();
    for (worker, directory) in fleet.workers[1..].iter().zip(["bee/objects", "cat/objects"]) {
        let of = phalanx_data::PartOf::holding(set.name(), &name);
        assert!(worker.0.lock().unwrap().1.depot().inject_damage(&of, &name, false).unwrap());
        for files in std::fs::read_dir(fleet.directory.path().join(directory)).unwrap() {
            std::fs::remove_dir_all(files.unwrap().path()).unwrap();
        }
    }
    for last in [Fault::None, Fault::Down] {
        fleet.inject([Fault::Behind, Fault::None, last]);
        for name in ["small", "large", "only"] {
            let error = set.get(name).await.unwrap_err();
            assert!(matches!(error, DataError::Unreadable { .. }), "{error}");
            assert!(error.to_string().contains("bee: the replica is damaged"), "{error}");
        }
    }
    fleet.inject([Fault::None; 3]);
    assert_eq!(set.get_version("large", phalanx_data::ObjectDigest::of(b"old")).await.unwrap(), "old");
    set.put("large", large()).await.unwrap();
    assert!(set.get("large").await.unwrap() == large());
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_with_slow_clock_adopts_workers_time_but_not_a_single_outlier() {
    const AHEAD_MS: u64 = 40 * 60 * 1_000;
    let mut policy = DataPolicy::new(3);
    policy.keep_ms = Some(AHEAD_MS / 2);
    let fleet = Fleet::with(policy).await;
    let advance = |at: usize| {
        fleet.workers[at].0.lock().unwrap().1 = server(&fleet.directory, &format!("ahead-{at}"), AHEAD_MS);
    };
    let before_ms = SystemWallClock.unix_ms();
    advance(0);
    assert!(fleet.set.put("first", "x").await.unwrap().entry.stamp.ms < before_ms + AHEAD_MS);
    advance(1);
    advance(2);
    for (name, content) in [("small", Bytes::from("x")), ("small", Bytes::from("y")), ("large", large())] {
        assert!(fleet.set.put(name, content).await.unwrap().entry.stamp.ms >= before_ms + AHEAD_MS);
    }
}
