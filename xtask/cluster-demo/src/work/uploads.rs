//! Has the control nodes transfer each file to a task on a worker, and repeats the uploads that a fault interrupts.

use std::collections::{BTreeMap, VecDeque};

use super::Work;
use crate::AnyError;
use crate::cluster::ClusterState;
use crate::protocol::{Order, Summary};

/// The number of uploads that each control node runs at a time.
const PER_CONTROL: usize = 2;

/// After this many failed uploads in one pass, a file counts as lost. Each fault fails a file once or twice.
const ATTEMPTS_MAX: u32 = 10;

/// A file, by its index, and the number of its failed uploads in this pass.
#[derive(Debug, Clone, Copy)]
struct Item {
    file: usize,
    failures: u32,
}

struct InFlight {
    item: Item,
    control: String,
    worker: String,
}

pub(crate) struct Uploads {
    work: Work,
    waiting: VecDeque<Item>,
    /// The uploads that were ordered, by their numbers.
    in_flight: BTreeMap<u64, InFlight>,
    ordered: u64,
}

impl Uploads {
    pub(crate) fn new(work: Work) -> Self {
        work.begin("no control node reaches a worker");
        let mut uploads = Self { work, waiting: VecDeque::new(), in_flight: BTreeMap::new(), ordered: 0 };
        uploads.begin_pass();
        uploads
    }

    fn begin_pass(&mut self) {
        self.waiting.extend((0..self.work.files.len()).map(|file| Item { file, failures: 0 }));
    }

    /// Returns the orders that keep every available control node busy, each with the name of its node.
    pub(crate) fn orders(&mut self, cluster: &ClusterState) -> Vec<(String, Order)> {
        self.retry_abandoned(cluster);
        if self.waiting.is_empty() && self.in_flight.is_empty() {
            self.work.finish_pass();
            self.begin_pass();
        }

        let workers: Vec<&String> =
            cluster.workers.iter().filter(|worker| cluster.host(worker).is_some()).collect();
        let mut orders = Vec::new();
        for control in cluster.available_controls().filter(|control| cluster.all_see_owning(control)) {
            let busy = self.in_flight.values().filter(|upload| upload.control == *control).count();
            for _ in busy..PER_CONTROL {
                let Some(worker) = workers.get(self.ordered as usize % workers.len().max(1)) else { break };
                let Some(item) = self.waiting.pop_front() else { break };
                orders.push((control.clone(), self.order(item, control, worker)));
            }
        }

        self.publish_running();
        orders
    }

    fn order(&mut self, item: Item, control: &str, worker: &str) -> Order {
        self.ordered += 1;
        self.in_flight
            .insert(self.ordered, InFlight { item, control: control.to_owned(), worker: worker.to_owned() });

        let path = self.work.files[item.file].path.clone().into_os_string();
        Order::Upload { number: self.ordered, worker: worker.to_owned(), path }
    }

    /// Repeats the uploads whose control node or worker is dead, frozen or leaving, without waiting for their failure.
    fn retry_abandoned(&mut self, cluster: &ClusterState) {
        let is_abandoned = |_: &u64, upload: &mut InFlight| {
            !cluster.workers.contains(&upload.worker)
                || !cluster.available_controls().any(|it| *it == upload.control)
        };
        for (_, upload) in self.in_flight.extract_if(.., is_abandoned) {
            self.waiting.push_back(upload.item);
            self.work.progress.send_modify(|progress| progress.retried += 1);
        }
    }

    fn publish_running(&self) {
        self.work.progress.send_modify(|progress| {
            progress.running.clear();
            for upload in self.in_flight.values() {
                *progress.running.entry(upload.worker.clone()).or_default() += 1;
            }
        });
    }

    /// Checks the result of an upload, or repeats it after an error.
    pub(crate) async fn handle(
        &mut self,
        number: u64,
        result: Result<Summary, String>,
    ) -> Result<(), AnyError> {
        let Some(InFlight { item, .. }) = self.in_flight.remove(&number) else { return Ok(()) };
        match result {
            Err(error) if item.failures + 1 < ATTEMPTS_MAX => {
                self.waiting.push_back(Item { failures: item.failures + 1, ..item });
                self.work.progress.send_modify(|progress| {
                    progress.retried += 1;
                    progress.obstacle = error;
                });
                Ok(())
            }
            result => self.work.check(item.file as u64, result.ok()).await,
        }
    }
}
