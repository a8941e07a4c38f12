//! A cluster of three control nodes and six workers in three zones, and the failures that are injected into
//! it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_data::SetName;
use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, TestEnv, within};
use crate::data::ledger::{Ledger, connect};

/// How long the set may take to become fully replicated again, plus the time allowed for each write. Repair
/// copies the objects of a replaced worker, so its duration grows with their number.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
const REPAIR_TIME_PER_WRITE: Duration = Duration::from_millis(20);

const WORKERS: usize = 6;
const WRITERS: usize = 4;

/// The index of the worker whose disk fills up.
const FULL_WORKER: usize = 5;

/// The test's schedule for killing workers, and the number of objects that it writes meanwhile.
pub(crate) struct Failures {
    pub(crate) every: Duration,
    pub(crate) downtime: Duration,
    pub(crate) count: usize,
    pub(crate) objects: usize,
    pub(crate) replace_after: &'static str,
}

/// A cluster with the data set `photos`.
pub(crate) struct Cluster {
    env: TestEnv,
    controls: Vec<Agent>,
    workers: Vec<Option<Agent>>,
    control_addresses: Vec<String>,
}

impl Cluster {
    pub(crate) fn new(replace_after: &str) -> Self {
        let env = TestEnv::new();
        let registry = format!("phalanx://{};discover=registry", env.path("nodes").display());
        let cluster_args = ["--expected-controls", "3", "--discover", &registry];
        let controls: Vec<_> = (0..3).map(|number| env.agent(&format!("c{number}"), &cluster_args)).collect();
        let control_addresses =
            controls.iter().map(|control| format!("phalanx://{}", control.listen())).collect();
        let mut cluster = Self { env, controls, workers: Vec::new(), control_addresses };
        for number in 0..WORKERS {
            let worker = cluster.worker(number);
            cluster.workers.push(Some(worker));
        }
        cluster.controls.iter().for_each(Agent::wait_until_ready);
        let create = ["data", "create", "photos", "--spread", "zone", "--replace-after", replace_after];
        cluster.controls[0].cli(&create).exits_with(0);
        cluster
    }

    /// Starts a worker, with its existing data directory if it has run before.
    fn worker(&self, number: usize) -> Agent {
        let dir = self.env.path(&format!("disk-{number}"));
        let labels = format!("disk;zone={}", number % 3);
        let bytes_max = if number == FULL_WORKER { "300KiB" } else { "1GiB" };
        let mut arguments =
            vec!["--role", "worker", "--worker-credential-file", "worker", "--labels", &labels];
        arguments.extend([
            "--drivers.data.folder",
            dir.to_str().unwrap(),
            "--drivers.data.bytes-max",
            bytes_max,
        ]);
        arguments.extend(self.control_addresses.iter().flat_map(|address| ["--discover", address]));
        self.env.agent(&format!("w{number}"), &arguments)
    }

    fn sockets(&self) -> Vec<PathBuf> {
        (0..3).map(|number| self.env.path(&format!("c{number}.sock"))).collect()
    }

    /// Kills nodes while the writers run, waits for repair, and then verifies every object.
    pub(crate) fn run(mut self, failures: &Failures) {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (ledger, set): (Arc<Ledger>, SetName) = (Arc::default(), "photos".parse().unwrap());
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                // The writers start on different control nodes. The last control node is killed halfway.
                let mut sockets = self.sockets();
                sockets.rotate_left(writer % 3);
                let objects = failures.objects / WRITERS;
                runtime.spawn(ledger.clone().write(writer, sockets, set.clone(), objects))
            })
            .collect();
        // The sleeps are the fault schedule: nodes fail whether or not the last repair has finished.
        for number in 0..failures.count {
            std::thread::sleep(failures.every - failures.downtime);
            let lost = number % (WORKERS - 1);
            if let Some(worker) = self.workers[lost].take() {
                worker.signal(Signal::KILL);
            }
            if number == failures.count / 2 {
                self.controls[2].signal(Signal::KILL);
            }
            std::thread::sleep(failures.downtime);
            if number + 1 < failures.count {
                self.workers[lost] = Some(self.worker(lost));
            }
        }
        ledger.should_stop.store(true, Ordering::Relaxed);
        runtime.block_on(async {
            for writer in writers {
                writer.await.unwrap();
            }
        });
        let acknowledged = ledger.acknowledged.load(Ordering::Relaxed);
        println!("{acknowledged} writes acknowledged, {} in doubt", ledger.in_doubt.load(Ordering::Relaxed));
        assert!(acknowledged >= failures.objects / 2);
        let shown = self.wait_until_replicated(REPAIR_TIMEOUT + REPAIR_TIME_PER_WRITE * acknowledged as u32);
        let wrong = runtime.block_on(async {
            let data = connect(&self.sockets()[..1], &set).await;
            ledger.check(&data).await
        });
        assert_eq!(wrong, Vec::<String>::new(), "{shown:#}");
    }

    /// Waits until every shard is fully replicated and no worker still holds a replica that is moving away.
    fn wait_until_replicated(&self, timeout: Duration) -> Value {
        within(timeout, "the set is fully replicated", || {
            let shown = self.controls[0].cli(&["data", "show", "photos", "-o", "json"]);
            let shown: Value = serde_json::from_str(&shown.out).unwrap_or_default();
            let workers = shown["workers"].as_array().map(Vec::as_slice).unwrap_or_default();
            let is_leaving = workers.iter().any(|worker| worker["leaving"] != 0);
            if shown["parts_whole"] == 64 && !is_leaving { Ok(shown) } else { Err(format!("{shown:#}")) }
        })
    }
}
