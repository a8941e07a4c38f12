//! The file workload. Each file is sent to a random worker through a random control node, and is retried if
//! that fails. When all files are done, a new pass begins.

mod input;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use crate::cluster::ClusterState;
use crate::protocol::Summary;

pub(crate) use input::{Expected, load};

/// The number of files in flight per available control node.
const IN_FLIGHT_PER_CONTROL: usize = 2;

/// The number of attempts after which a file counts as lost.
const TRIES_MAX: u32 = 100;

/// A file that is being sent to a worker.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    file: usize,
    pub(crate) control: String,
    pub(crate) worker: String,
}

/// A file to send, with the worker and control node that were chosen for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shipment {
    pub(crate) number: u64,
    pub(crate) control: String,
    pub(crate) worker: String,
    pub(crate) path: PathBuf,
}

pub(crate) struct Work {
    files: Vec<Expected>,
    queue: VecDeque<usize>,
    tries: BTreeMap<usize, u32>,
    in_flight: BTreeMap<u64, Transfer>,
    next: u64,
    random: u64,
    verified: BTreeSet<usize>,
    /// The number of tasks that returned a correct result, by worker.
    pub(crate) done_on: BTreeMap<String, usize>,
    pub(crate) bytes: u64,
    pub(crate) mismatches: u64,
    pub(crate) retried: u64,
    pub(crate) lost: u64,
    pub(crate) passes: u64,
}

impl Work {
    pub(crate) fn new(files: Vec<Expected>, seed: u64) -> Self {
        Self {
            queue: (0..files.len()).collect(),
            files,
            tries: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next: 1,
            random: seed,
            verified: BTreeSet::new(),
            done_on: BTreeMap::new(),
            bytes: 0,
            mismatches: 0,
            retried: 0,
            lost: 0,
            passes: 0,
        }
    }

    pub(crate) fn files(&self) -> usize {
        self.files.len()
    }

    /// Returns whether every file has yielded the correct result at least once, and none was lost.
    pub(crate) fn is_verified(&self) -> bool {
        self.verified.len() == self.files.len() && self.lost == 0
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(crate) fn in_flight(&self) -> impl Iterator<Item = &Transfer> {
        self.in_flight.values()
    }

    /// Queues all files again for another pass, if no file is still queued or in flight.
    pub(crate) fn refill(&mut self) {
        if self.queue.is_empty() && self.in_flight.is_empty() {
            self.passes += 1;
            self.tries.clear();
            self.queue = (0..self.files.len()).collect();
        }
    }

    /// Returns the files to send now, and records them as in flight.
    pub(crate) fn shipments(&mut self, cluster: &ClusterState) -> Vec<Shipment> {
        let controls: Vec<&String> = cluster.available_controls().collect();
        let workers: Vec<&String> =
            cluster.workers.iter().filter(|worker| cluster.host(worker).is_some()).collect();
        let mut shipments = Vec::new();
        while self.in_flight.len() < IN_FLIGHT_PER_CONTROL * controls.len() && !workers.is_empty() {
            let Some(file) = self.queue.pop_front() else { break };
            let control = controls[self.choose(controls.len())].clone();
            let worker = workers[self.choose(workers.len())].clone();
            let number = self.next;
            self.next += 1;
            let path = self.files[file].path.clone();
            self.in_flight
                .insert(number, Transfer { file, control: control.clone(), worker: worker.clone() });
            shipments.push(Shipment { number, control, worker, path });
        }
        shipments
    }

    /// Handles the result that a control node reports for sending a file to a worker. `number` identifies the
    /// transfer.
    pub(crate) fn handle_module_result(&mut self, number: u64, result: &Result<Summary, String>) {
        let Some(transfer) = self.in_flight.remove(&number) else { return };
        match result {
            Ok(summary) if *summary == self.files[transfer.file].summary => {
                self.verified.insert(transfer.file);
                self.bytes += summary.bytes;
                *self.done_on.entry(transfer.worker).or_default() += 1;
            }
            // If the file was edited since it was first read, update the expected summary and send it again.
            Ok(_) => match input::summary(&self.files[transfer.file].path) {
                Ok(now) if now != self.files[transfer.file].summary => {
                    self.files[transfer.file].summary = now;
                    self.queue.push_back(transfer.file);
                }
                _ => self.mismatches += 1,
            },
            Err(_) => self.retry(transfer.file),
        }
    }

    /// Requeues the files that were in flight on or through a lost node.
    pub(crate) fn node_lost(&mut self, node: &str) {
        let gone = |transfer: &Transfer| transfer.control == node || transfer.worker == node;
        let lost: Vec<u64> =
            self.in_flight.iter().filter(|(_, transfer)| gone(transfer)).map(|(number, _)| *number).collect();
        for number in lost {
            if let Some(transfer) = self.in_flight.remove(&number) {
                self.retry(transfer.file);
            }
        }
    }

    fn retry(&mut self, file: usize) {
        let tries = self.tries.entry(file).or_default();
        *tries += 1;
        if *tries >= TRIES_MAX {
            self.lost += 1;
        } else {
            self.retried += 1;
            self.queue.push_back(file);
        }
    }

    /// Returns a pseudo-random index below `count`, using SplitMix64 (Steele, Lea and Flood, 2014).
    fn choose(&mut self, count: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % count as u64) as usize
    }
}
