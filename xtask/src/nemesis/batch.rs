//! The batch workload: compresses real files twice, under faults that begin and end at set points of progress.
//!
//! The first batch loses only its scheduler, and must run no item twice. The second suffers every kind of fault.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;
use test_kit::Process;

use super::cluster::{Cluster, eventually, now};
use super::schedule::{CONTROLS, Fault, Node};

pub(super) const WORKERS: [Node; 5] = ["w1", "w2", "w3", "w4", "w5"];

/// The directory from which the inputs are copied, and the size of the largest one.
const SOURCE: &str = "/usr";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The time that the items of a batch sleep in total, so that a fast machine cannot outrun the faults.
const SLEEP: Duration = Duration::from_secs(100);

/// The script of every item. Its arguments are the log of executions, the seconds to sleep, the input and the number of
/// items. An item cannot end while the log is locked, and the last one cannot begin while `LOG.last` is.
const ITEM: &str = r#"[ "$PHALANX_INDEX" != "$4" ] || flock --shared "$1.last" true
echo "$PHALANX_INDEX" >> "$1"
sleep "$2"
flock --shared "$1" true
exec gzip -c < "$3"
"#;

/// The output of `batch describe`.
#[derive(Debug, Deserialize)]
struct Status {
    state: String,
    succeeded: usize,
    failed: usize,
    scheduler: Option<String>,
    /// The number of running items on each worker.
    workers: BTreeMap<String, u32>,
}

/// A recorded result.
#[derive(Deserialize)]
struct Recorded {
    item: usize,
}

/// Runs both batches over `items` files, and returns a summary.
pub(super) fn run(cluster: &mut Cluster, items: usize) -> Result<String, String> {
    cluster.launcher.write("item.sh", ITEM)?;
    let files = copy_inputs(&cluster.launcher.path("in"), items)?;
    let pause = Batch { cluster, name: "failover", files: &files }.lose_scheduler()?;
    let repeated = Batch { cluster, name: "faults", files: &files }.suffer_all_faults()?;
    Ok(format!(
        "both batches compressed {items} files correctly, with one result each; after the scheduler's death, \
         results paused for at most {pause:.1?} and no item ran twice; under all faults, {repeated} \
         executions were repeated"
    ))
}

struct Batch<'a> {
    cluster: &'a mut Cluster,
    name: &'static str,
    /// The names of the inputs in the directory `in`.
    files: &'a [String],
}

impl Batch<'_> {
    /// Returns how long after the kill a surviving node reported new results.
    fn lose_scheduler(&mut self) -> Result<Duration, String> {
        let client = self.submit()?;
        let (scheduler, survivor) = self.scheduler_at(30, CONTROLS[0])?;
        self.inject(&Fault::Kill(scheduler))?;
        let killed_at = now();
        // Until the successor responds, the count can grow by commits that the dead scheduler had in flight.
        let mut inherited = None;
        eventually("results flow again after the scheduler's death", || {
            let status = self.status(survivor)?;
            let has_successor = status.scheduler.as_ref().is_some_and(|node| node != scheduler);
            let has_grown = has_successor && status.succeeded > *inherited.get_or_insert(status.succeeded);
            if has_grown || status.state == "succeeded" { Ok(()) } else { Err(format!("{status:?}")) }
        })?;
        let pause = now() - killed_at;
        let repeated = self.check(survivor)?;
        drop(client);
        if repeated > 0 {
            return Err(format!(
                "{repeated} executions were repeated after the scheduler's death; see failover.runs"
            ));
        }
        self.cluster.heal(&Fault::Kill(scheduler))?;
        self.cluster.wait_until_ready()?;
        self.cluster.wait_for_voters().map(|()| pause)
    }

    /// Returns the number of repeated executions. Each fault lasts until the batch has advanced in spite of it.
    fn suffer_all_faults(&mut self) -> Result<usize, String> {
        // On a busy machine, the workers could otherwise finish the batch before all faults are injected.
        let last_item = self.lock("runs.last")?;
        let mut client = self.submit()?;
        self.reach(5, CONTROLS[0])?;
        if !matches!(client.try_wait(), Ok(None)) {
            return Err(format!("the client has exited before it was killed: {}", client.log()));
        }
        println!("{}: kill the client", self.name);
        drop(client);
        self.reach(10, CONTROLS[0])?;
        self.lose_worker(WORKERS[0], 20, CONTROLS[0])?;

        let (scheduler, survivor) = self.scheduler_at(25, CONTROLS[0])?;
        self.endure(&Fault::Kill(scheduler), 35, survivor)?;

        let (scheduler, survivor) = self.scheduler_at(50, survivor)?;
        let (minority, majority) =
            self.cluster.nodes.iter().partition(|node| [scheduler, WORKERS[1]].contains(node));
        self.endure(&Fault::Partition(minority, majority), 60, survivor)?;

        let recorded = self.reach(75, survivor)?.succeeded;
        let kills: Vec<Fault> = self.cluster.nodes.iter().copied().map(Fault::Kill).collect();
        kills.iter().try_for_each(|kill| self.inject(kill))?;
        if self.executions()?.iter().all(|count| *count > 0) {
            return Err("every item had started before the last fault".to_owned());
        }
        drop(last_item);
        kills.iter().try_for_each(|kill| self.cluster.heal(kill))?;
        self.cluster.wait_until_ready()?;
        let kept = eventually("the batch survives a restart", || self.status(survivor))?.succeeded;
        if kept < recorded {
            return Err(format!(
                "{recorded} results were recorded before the restart, but only {kept} after it"
            ));
        }
        self.check(scheduler)
    }

    fn submit(&self) -> Result<Process, String> {
        let (name, root) = (self.name, self.cluster.launcher.directory.display());
        let items = self.files.len();
        let sleep = SLEEP.as_secs_f64() / items as f64;
        let flags =
            format!("--name {name} --each in --stdout {{}}.gz --out {name}.streamed --lost-after 15s");
        let line =
            format!("batch run {flags} -- sh {root}/item.sh {root}/{name}.runs {sleep:.3} {{in}} {items}");
        self.cluster.spawn_cli(CONTROLS[0], &line, &format!("{name}.log"))
    }

    fn status(&self, node: Node) -> Result<Status, String> {
        self.cluster.query(node, &format!("batch describe {}", self.name))
    }

    /// Waits until `node` reports that `percent` of the items have succeeded, for as long as their number grows.
    fn reach(&self, percent: usize, node: Node) -> Result<Status, String> {
        let mut succeeded = None;
        loop {
            let status = eventually(&format!("batch {} advances to {percent} %", self.name), || {
                let status = self.status(node)?;
                let has_changed = Some(status.succeeded) > succeeded || status.failed > 0;
                if has_changed { Ok(status) } else { Err(format!("{status:?}")) }
            })?;
            if status.failed > 0 {
                return Err(format!(
                    "items have failed:\n{}",
                    self.cluster.cli(node, &format!("batch describe {}", self.name))?
                ));
            }
            if status.succeeded * 100 >= self.files.len() * percent {
                return Ok(status);
            }
            succeeded = Some(status.succeeded);
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits like [`reach`](Self::reach), and returns the scheduler's node and another control node.
    fn scheduler_at(&self, percent: usize, node: Node) -> Result<(Node, Node), String> {
        self.reach(percent, node)?;
        eventually("a running batch has a scheduler", || {
            let status = self.status(node)?;
            let at = CONTROLS.iter().position(|node| status.scheduler.as_deref() == Some(node));
            at.map(|at| (CONTROLS[at], CONTROLS[(at + 1) % CONTROLS.len()])).ok_or(format!("{status:?}"))
        })
    }

    fn inject(&mut self, fault: &Fault) -> Result<(), String> {
        self.cluster.check_agents()?;
        self.cluster.inject(fault)?;
        println!("{}: {fault}, after {} executions", self.name, self.executions()?.iter().sum::<usize>());
        Ok(())
    }

    /// Injects a fault, and heals it once `node` reports `percent`.
    fn endure(&mut self, fault: &Fault, percent: usize, node: Node) -> Result<(), String> {
        self.inject(fault)?;
        self.reach(percent, node)?;
        self.cluster.heal(fault)
    }

    /// Locks the batch's file with this extension until the returned file is dropped. [`ITEM`] waits for such locks.
    fn lock(&self, extension: &str) -> Result<File, String> {
        let name = format!("{}.{extension}", self.name);
        let file = File::options().create(true).append(true).open(self.cluster.launcher.path(&name));
        file.and_then(|file| file.lock().map(|()| file))
            .map_err(|error| format!("cannot lock {name}: {error}"))
    }

    /// Like [`endure`](Self::endure) for the death of a busy worker, but first lets the scheduler declare it lost.
    fn lose_worker(&mut self, worker: Node, percent: usize, node: Node) -> Result<(), String> {
        let hold = self.lock("runs")?;
        self.wait_for("every worker gets items", node, |status| status.workers.contains_key(worker))?;
        self.inject(&Fault::Kill(worker))?;
        self.wait_for("a dead worker loses its items", node, |status| !status.workers.contains_key(worker))?;
        drop(hold);
        self.reach(percent, node)?;
        self.cluster.heal(&Fault::Kill(worker))
    }

    fn wait_for(&self, promise: &str, node: Node, holds: impl Fn(&Status) -> bool) -> Result<(), String> {
        eventually(promise, || {
            let status = self.status(node)?;
            if status.scheduler.is_some() && holds(&status) { Ok(()) } else { Err(format!("{status:?}")) }
        })
    }

    /// Returns how often each item has started.
    fn executions(&self) -> Result<Vec<usize>, String> {
        let log = read(&self.cluster.launcher.directory.join(format!("{}.runs", self.name)))?;
        let numbers =
            String::from_utf8_lossy(&log).lines().map(str::parse).collect::<Result<Vec<usize>, _>>();
        tally(numbers.map_err(|error| format!("cannot parse {}.runs: {error}", self.name))?, self.files.len())
    }

    /// Waits for the end of the batch, and checks its results and outputs. Returns the number of repeated executions.
    fn check(&self, node: Node) -> Result<usize, String> {
        let (name, items, directory) = (self.name, self.files.len(), &self.cluster.launcher.directory);
        let succeeded = self.reach(100, node)?.succeeded;
        let lines = self.cluster.cli(node, &format!("batch logs {name} --output json"))?;
        let results: Result<Vec<Recorded>, _> = lines.lines().map(serde_json::from_str).collect();
        let results =
            results.map_err(|error| format!("cannot parse the results of batch {name}: {error}"))?;
        let results = tally(results.iter().map(|result| result.item), items)?;
        let executions = self.executions()?;
        if let Some(index) = (0..items).find(|index| results[*index] != 1 || executions[*index] == 0) {
            let (item, results, executions) = (index + 1, results[index], executions[index]);
            return Err(format!(
                "item {item} of batch {name} has {results} results and {executions} executions"
            ));
        }
        let mut get = self.cluster.spawn_cli(node, &format!("batch get {name} {name}.out"), "get.log")?;
        if !get.wait_for_exit(Duration::from_secs(600))?.success() {
            return Err(format!("`phalanx batch get {name}` failed: {}", get.log()));
        }
        let out = directory.join(format!("{name}.out"));
        let outputs = regular_files(&out).len();
        if (succeeded, outputs) != (items, items) {
            return Err(format!(
                "batch {name} has {items} items, {succeeded} successes and {outputs} outputs"
            ));
        }
        for file in self.files {
            let unpacked = Command::new("gzip").arg("-dc").arg(out.join(format!("{file}.gz"))).output();
            let unpacked = unpacked.map_err(|error| format!("cannot run gzip: {error}"))?;
            if !unpacked.status.success() || unpacked.stdout != read(&directory.join("in").join(file))? {
                return Err(format!("{name}.out/{file}.gz does not decompress to in/{file}"));
            }
        }
        Ok(executions.iter().sum::<usize>() - items)
    }
}

/// Counts the occurrences of each item number from 1 to `items`.
fn tally(numbers: impl IntoIterator<Item = usize>, items: usize) -> Result<Vec<usize>, String> {
    let mut counts = vec![0; items];
    for number in numbers {
        *counts.get_mut(number.wrapping_sub(1)).ok_or(format!("item {number} was never submitted"))? += 1;
    }
    Ok(counts)
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// Returns the regular files below `directory` with their sizes, without following links.
fn regular_files(directory: &Path) -> Vec<(PathBuf, u64)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => regular_files(&entry.path()),
        Ok(metadata) if metadata.is_file() => vec![(entry.path(), metadata.len())],
        _ => Vec::new(),
    });
    files.collect()
}

/// Copies an even sample of the files below [`SOURCE`] into `directory`, and returns their new names.
fn copy_inputs(directory: &Path, count: usize) -> Result<Vec<String>, String> {
    let mut files = regular_files(Path::new(SOURCE));
    files.retain(|(_, size)| *size <= FILE_BYTES_MAX);
    files.sort();
    if files.len() < count {
        return Err(format!("{SOURCE} has only {} suitable files; use fewer --items", files.len()));
    }
    fs::create_dir(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let sample: Vec<_> = (0..count).map(|index| &files[index * files.len() / count]).collect();
    println!(
        "{count} files from {SOURCE}, {} KiB in total",
        sample.iter().map(|(_, size)| size).sum::<u64>() >> 10
    );
    let copies = sample.iter().enumerate().map(|(index, (path, _))| {
        let name = format!("{index:06}-{}", path.file_name().unwrap_or_default().display());
        fs::copy(path, directory.join(&name))
            .map_err(|error| format!("cannot copy {}: {error}", path.display()))?;
        Ok(name)
    });
    copies.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tally_shows_missing_repeated_and_unknown_items() {
        assert_eq!(tally([3, 1, 3], 3), Ok(vec![1, 0, 2]));
        assert!(tally([0], 3).is_err() && tally([4], 3).is_err());
    }
}
