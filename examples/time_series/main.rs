//! A replicated time-series store. Tagged samples are inserted through any control node and queried by time
//! range, with the count, sum, minimum, maximum and average of each bucket.
//!
//! Three worker processes store the samples. One is killed during the inserts and restarted, and every sample
//! is still counted exactly once.
//!
//! ```text
//! cargo run -p examples --bin time_series
//! ```

mod engine;

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use engine::{MetricQuery, Sample, Summary, TimeSeries};
use phalanx::prelude::*;
use phalanx::{
    Class, Config, Copies, DataPolicy, DataServer, RecordServer, RecordSet, Records, ReplicaStoreConfig,
    Requirements, SetName, SystemWallClock, WallClock, WorkerCredential,
};

const CLUSTER: &str = "plant";
const WORKERS: [&str; 3] = ["ant", "bee", "cat"];
const SAMPLES: u64 = 600;
const HOUR_MS: u64 = 60 * 60 * 1_000;

/// How long to wait for the replicas to get back in sync.
const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => cluster().await,
        [name, directory, control] => worker(name, Path::new(directory), control.parse()?).await,
        _ => Err("usage: time_series [WORKER_NAME DIRECTORY CONTROL_ADDRESS]".into()),
    }
}

/// Runs a worker that stores samples and serves queries. Reads the worker credential from the first line of
/// stdin, and exits when stdin is closed.
async fn worker(name: &str, directory: &Path, control: SocketAddr) -> Result<(), Box<dyn Error>> {
    let mut credential = String::new();
    std::io::stdin().lock().read_line(&mut credential)?;
    let credential: WorkerCredential = credential.trim().parse()?;
    let config = ReplicaStoreConfig { cluster: CLUSTER.to_owned(), bytes_max: 1 << 30 };
    let data = DataServer::open(directory, config, || SystemWallClock.unix_ms())?;
    let _worker = Worker::builder(CLUSTER, credential)
        .id(name)
        .listen("127.0.0.1:0")
        .config(Config::local())
        .peers(control)
        .job::<Records<TimeSeries>>(RecordServer::<TimeSeries>::new(&data))
        .job::<Copies>(data)
        .start()
        .await?;
    tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink())).await??;
    Ok(())
}

/// A worker process, which is killed on drop.
struct Process(Child);

impl Process {
    fn start(name: &str, parent: &Path, secret: &Secret, control: &Control) -> Result<Self, Box<dyn Error>> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg(name)
            .arg(parent.join(name))
            .arg(control.local_addr().to_string())
            .stdin(Stdio::piped())
            .spawn()?;
        let input = child.stdin.as_mut().ok_or("the worker's stdin is not piped")?;
        writeln!(input, "{}", secret.worker_credential().expose())?;
        Ok(Self(child))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // `kill` may fail if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A temporary directory, which is deleted on drop.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn sample(number: u64) -> Sample {
    let machine = format!("press-{}", number % 3);
    let tags = BTreeMap::from([("machine".to_owned(), machine)]);
    // One sample every 30 s, with a rising temperature. No hourly average is halfway between two hundredths,
    // so the printed result does not depend on the order of addition.
    Sample { metric: "heat".to_owned(), tags, time_ms: number * 30_000, value: 20.0 + number as f64 / 50.0 }
}

fn heat_query(tags: &[(&str, &str)], bucket_ms: u64) -> MetricQuery {
    let tags = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    MetricQuery { metric: "heat".to_owned(), tags, time_ms: (0, u64::MAX), bucket_ms }
}

/// Repeats a query until all replicas are in sync, and returns the result.
async fn query_in_sync(
    set: &RecordSet<TimeSeries>,
    query: &MetricQuery,
) -> Result<BTreeMap<u64, Summary>, Box<dyn Error>> {
    let in_sync = async {
        loop {
            match set.query(query).await {
                Ok(answer) if answer.missing.is_empty() && answer.behind.is_empty() => return answer.found,
                _ => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    };
    Ok(tokio::time::timeout(TIMEOUT, in_sync)
        .await
        .map_err(|_| "timed out waiting for the replicas to sync")?)
}

async fn cluster() -> Result<(), Box<dyn Error>> {
    let (secret, directory) =
        (Secret::random(), std::env::temp_dir().join(format!("time-series-{}", std::process::id())));
    let directory = TempDir(directory);
    let control = |name: &str| {
        Control::builder(CLUSTER, &secret)
            .id(name)
            .listen("127.0.0.1:0")
            .config(Config::local())
            .expected_controls(2)
    };
    let athens = control("athens").start().await?;
    let sparta = control("sparta").peers(athens.local_addr()).start().await?;
    let start = |name: &str| Process::start(name, &directory.0, &secret, &athens);
    let mut workers = WORKERS.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let class = Class { name: Copies::NAME.to_owned(), version: Copies::VERSION };
    athens
        .wait_for_workers(&Requirements { class: Some(class), ..Requirements::default() }, WORKERS.len())
        .await?;

    let metrics = SetName::new("metrics")?;
    athens.data_sets().create(&metrics, DataPolicy::new(3)).await?;
    let sets = [&athens, &sparta].map(|control| control.data_sets().set(&metrics).records::<TimeSeries>());
    for number in 0..SAMPLES {
        if number == SAMPLES / 3 {
            workers.remove(1);
            println!("killed worker bee");
        }
        // Any control node accepts inserts.
        sets[usize::from(number % 2 == 0)].insert(&sample(number)).await?;
    }
    workers.push(start("bee")?);
    println!("restarted worker bee");

    let buckets = query_in_sync(&sets[0], &heat_query(&[], 1)).await?;
    let once = buckets.values().filter(|one| one.count == 1).count();
    println!(
        "{SAMPLES} samples inserted, {once} counted once, {} counted more than once",
        buckets.len() - once
    );
    println!("hour  count  min    max    average");
    for (begin_ms, hour) in query_in_sync(&sets[1], &heat_query(&[("machine", "press-1")], HOUR_MS)).await? {
        let Summary { count, min, max, .. } = hour;
        println!("{:>4}  {count:>5}  {min:.2}  {max:.2}  {:.2}", begin_ms / HOUR_MS, hour.average());
    }
    Ok(())
}
