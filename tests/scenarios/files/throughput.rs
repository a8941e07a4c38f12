//! Measures file throughput and the latency of concurrent small requests. The numbers are for developers, and
//! are not asserted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tests::{Probe, ProbeRequest};
use tokio::time::Instant;

use super::{Fixture, MEGABYTE, content, make_directory, tree, write};

/// Sends small requests one at a time until `stop` is set. Returns their count, median latency and
/// 99th-percentile latency.
async fn measure_latency(fixture: &Fixture, stop: Arc<AtomicBool>) -> (usize, Duration, Duration) {
    let worker = fixture.cluster.through(&fixture.cluster.non_owner(&fixture.worker), &fixture.worker);
    let mut times = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let begin = Instant::now();
        worker.request::<Probe>(ProbeRequest::Echo(1, "small".into())).await.unwrap();
        times.push(begin.elapsed());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    times.sort();
    (times.len(), times[times.len() / 2], times[times.len() * 99 / 100])
}

macro_rules! measured {
    ($served:expr, $what:expr, $bytes:expr, $call:expr) => {{
        let stop = Arc::new(AtomicBool::new(false));
        let begin = Instant::now();
        let (_, (count, median, p99)) = tokio::join!(
            async {
                $call.await.unwrap();
                let seconds = begin.elapsed().as_secs_f64();
                println!("{}: {:.1} MiB/s, {seconds:.2} s", $what, $bytes as f64 / MEGABYTE as f64 / seconds);
                stop.store(true, Ordering::Relaxed);
            },
            measure_latency(&$served, stop.clone())
        );
        println!("    {count} concurrent small requests: median {median:?}, p99 {p99:?}");
    }};
}

/// Returns the peak resident memory of this process in MiB.
fn memory_mebibytes_max() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kibibytes.unwrap_or(0) >> 10
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "by hand: writes four gigabytes to the disk"]
async fn gigabyte_round_trip() {
    // The peak memory is that of the whole process.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let fixture = Fixture::start("gigabyte").await;
    let (from, back, length) = (fixture.local("from"), fixture.local("back"), 1 << 30);
    let hash = {
        let bytes = content("gigabyte", length);
        write(&from, &bytes, 0o644);
        blake3::hash(&bytes)
    };
    let before = memory_mebibytes_max();
    let client = fixture.client();
    measured!(fixture, "put", length, client.put(&from, "data", "f"));
    measured!(fixture, "get", length, client.get("data", "f", &back));
    println!("peak memory: {before} MiB before, {} MiB after", memory_mebibytes_max());
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(std::fs::File::open(&back).unwrap()).unwrap();
    assert_eq!(hasher.finalize(), hash);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes and syncs twenty thousand files"]
async fn ten_thousand_small_files_round_trip() {
    let fixture = Fixture::start("small-files").await;
    let (from, back, bytes) = (fixture.local("from"), fixture.local("back"), 10_000 * (10 << 10));
    make_directory(&from, 0o755);
    for number in 0..10_000 {
        write(&from.join(number.to_string()), &content(&number.to_string(), 10 << 10), 0o644);
    }
    let client = fixture.client();
    measured!(fixture, "put", bytes, client.put(&from, "data", "to"));
    measured!(fixture, "get", bytes, client.get("data", "to", &back));
    assert_eq!(tree(&back), tree(&from));
    fixture.cluster.shutdown().await;
}
