//! The accounting of resource time: a worker's [`Meter`], and the cluster's [`Books`], which record its statements.
//!
//! A meter charges every attempt, whatever becomes of its result or its batch. It repeats a statement until a request has
//! that statement's receipt, and the books store the receipt together with the charges. So each charge counts once.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::{Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::model::quota::{Amount, USER_BYTES_MAX, USERS_MAX};

/// The name under which further users are counted.
const OTHER: &str = "(other)";

/// The limits on the receipts, which stay if a worker disappears.
const RECEIPTS_MAX: usize = 16_384;
const RECEIPT_DAYS: u64 = 30;
const DAY_MS: u64 = 86_400_000;

/// The longest time for which jobs are charged at once. A longer gap is an outage or a step of the clock.
const GAP_MS_MAX: u64 = 300_000;

/// Resource time, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Charge {
    pub(super) core_us: u64,
    pub(super) gpu_us: u64,
    pub(super) cpu_us: u64,
}

impl Charge {
    pub(super) fn new(reserved: Amount, time: Duration, cpu_us: u64) -> Self {
        let scaled = |thousandths: u64| (thousandths as f64 * time.as_secs_f64() * 1e3).round() as u64;
        Self { core_us: scaled(reserved.cores), gpu_us: scaled(reserved.gpus), cpu_us }
    }

    fn excess_over(self, other: Self) -> Self {
        Self {
            core_us: self.core_us.saturating_sub(other.core_us),
            gpu_us: self.gpu_us.saturating_sub(other.gpu_us),
            cpu_us: self.cpu_us.saturating_sub(other.cpu_us),
        }
    }
}

/// The sum of each user's charges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Charges(pub(super) BTreeMap<String, Charge>);

impl Charges {
    pub(super) fn add(&mut self, user: &str, charge: Charge) {
        let fits = user.len() <= USER_BYTES_MAX && (self.0.len() < USERS_MAX || self.0.contains_key(user));
        let sum = self.0.entry(if fits { user } else { OTHER }.to_owned()).or_default();
        sum.core_us = sum.core_us.saturating_add(charge.core_us);
        sum.gpu_us = sum.gpu_us.saturating_add(charge.gpu_us);
        sum.cpu_us = sum.cpu_us.saturating_add(charge.cpu_us);
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        for (user, charge) in &other.0 {
            self.add(user, *charge);
        }
    }

    /// Returns how much each user's charges exceed those in `other`.
    fn excess_over(&self, other: &Self) -> Self {
        let mut excess = Self::default();
        for (user, charge) in &self.0 {
            let charge = charge.excess_over(other.0.get(user).copied().unwrap_or_default());
            if charge != Charge::default() {
                excess.add(user, charge);
            }
        }
        excess
    }
}

/// The charges of one month.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Month {
    pub(super) total: Charges,
    /// The part of the total that each boot of a control node has recorded. A boot is on only one side of a fork, so these
    /// parts show what the other side lacks.
    pub(super) recorded_by: BTreeMap<String, Charges>,
}

impl Month {
    /// Returns the charges that versions without `recorded_by` have recorded.
    fn rest(&self) -> Charges {
        self.recorded_by.values().fold(self.total.clone(), |rest, part| rest.excess_over(part))
    }

    /// Adds what only the other side of a fork has charged.
    pub(super) fn merge(&mut self, other: &Self) {
        // The shared part of these charges is unknown, so the larger sum counts.
        let unattributed = other.rest().excess_over(&self.rest());
        self.total.add_all(&unattributed);

        for (boot, theirs) in &other.recorded_by {
            let ours = self.recorded_by.entry(boot.clone()).or_default();
            let missing = theirs.excess_over(ours);
            ours.add_all(&missing);
            self.total.add_all(&missing);
        }
    }
}

/// The ID of a [`Statement`]: the worker's generation and a sequence number. A control node sends the ID back to
/// acknowledge that the statement is recorded.
pub(super) type Receipt = (Generation, u64);
/// A worker's usage report, with the charges since its previous report.
pub(super) type Statement = (Receipt, Charges);

/// A runner's response to a request for its usage.
#[derive(Serialize, Deserialize)]
pub(super) struct Reading {
    pub(super) statement: Option<Statement>,
    /// Whether the statement was sent before, so that there may be later charges.
    pub(super) is_repeated: bool,
    /// The resources of each user's running attempts.
    pub(super) reserved: BTreeMap<String, Amount>,
}

#[derive(Default)]
pub(super) struct Meter {
    /// The charges since the last statement.
    pub(super) open: Charges,
    unconfirmed: Option<Statement>,
    statements: u64,
}

impl Meter {
    /// Returns the statement that follows the `recorded` one, without the reserved resources.
    pub(super) fn read(&mut self, generation: Generation, recorded: Option<Receipt>) -> Reading {
        self.unconfirmed.take_if(|(receipt, _)| Some(*receipt) == recorded);
        let is_repeated = self.unconfirmed.is_some();
        if !is_repeated && !self.open.0.is_empty() {
            self.statements += 1;
            self.unconfirmed = Some(((generation, self.statements), std::mem::take(&mut self.open)));
        }
        Reading { statement: self.unconfirmed.clone(), is_repeated, reserved: BTreeMap::new() }
    }
}

/// The record of what has been charged. A write must be conditional on the version whose receipts the workers got.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Books {
    /// The last receipt of each worker that may not have it yet, with its day, by a hash of the worker's name.
    receipts: BTreeMap<[u8; 8], (Receipt, u64)>,
    /// The resources of each user's jobs, and the Unix time up to which they are charged.
    jobs: BTreeMap<String, Amount>,
    charged_ms: u64,
}

fn key(worker: &NodeId) -> [u8; 8] {
    let hash = blake3::hash(worker.as_str().as_bytes());
    std::array::from_fn(|at| hash.as_bytes()[at])
}

impl Books {
    pub(super) fn receipt(&self, worker: &NodeId) -> Option<Receipt> {
        self.receipts.get(&key(worker)).map(|it| it.0)
    }

    /// Adds a worker's usage report to `month`. The request for this report must have acknowledged the previous one,
    /// by including the worker's [`receipt`](Self::receipt).
    pub(super) fn record(
        &mut self,
        now_ms: u64,
        worker: &NodeId,
        statement: Option<Statement>,
        month: &mut Charges,
    ) {
        self.receipts.remove(&key(worker));
        let Some((receipt, charges)) = statement else { return };
        if self.receipts.len() >= RECEIPTS_MAX {
            let oldest = self.receipts.iter().min_by_key(|(_, (_, day))| *day).map(|(key, _)| *key);
            self.receipts.retain(|key, _| Some(*key) != oldest);
        }
        self.receipts.insert(key(worker), (receipt, now_ms / DAY_MS));
        month.add_all(&charges);
    }

    /// Adds the later receipts of the other side of a fork, so that their statements are not charged again.
    pub(super) fn merge(&mut self, other: &Self) {
        for (worker, theirs) in &other.receipts {
            if let Some(ours) = self.receipts.get_mut(worker) {
                *ours = (*ours).max(*theirs);
            } else if self.receipts.len() < RECEIPTS_MAX {
                self.receipts.insert(*worker, *theirs);
            }
        }
    }

    /// Charges the jobs up to now, and notes their current resources.
    pub(super) fn advance(&mut self, now_ms: u64, jobs: BTreeMap<String, Amount>, month: &mut Charges) {
        self.receipts.retain(|_, (_, day)| *day + RECEIPT_DAYS >= now_ms / DAY_MS);
        let time = Duration::from_millis(now_ms.saturating_sub(self.charged_ms).min(GAP_MS_MAX));
        self.jobs.iter().for_each(|(user, amount)| month.add(user, Charge::new(*amount, time, 0)));
        // A control node whose clock is a little behind must not have the same time charged again.
        let is_behind = (now_ms..now_ms + GAP_MS_MAX).contains(&self.charged_ms);
        if !is_behind && !jobs.is_empty() {
            self.charged_ms = now_ms;
        }
        self.jobs = jobs;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CORE: Amount = Amount { cores: 1_000, gpus: 500 };

    /// Returns a month in which one user has these charges from an earlier version, and from each boot.
    fn month(earlier: u64, parts: &[(&str, u64)]) -> Month {
        let charges = |core_us| Charges([("ada".to_owned(), Charge { core_us, ..Charge::default() })].into());
        Month {
            total: charges(earlier + parts.iter().map(|(_, sum)| sum).sum::<u64>()),
            recorded_by: parts.iter().map(|(boot, sum)| ((*boot).to_owned(), charges(*sum))).collect(),
        }
    }

    #[test]
    fn merge_counts_the_charges_of_each_boot_once() {
        let sides =
            [month(1_000, &[("a", 15), ("b", 20)]), month(3_000, &[("a", 10), ("b", 27), ("c", 100)])];

        for [mut ours, theirs] in [sides.clone(), [sides[1].clone(), sides[0].clone()]] {
            for _ in 0..2 {
                ours.merge(&theirs);
                assert_eq!(ours, month(3_000, &[("a", 15), ("b", 27), ("c", 100)]));
            }
        }
    }

    #[test]
    fn each_charge_counts_once_although_readers_overlap_and_die() {
        let (worker, generation) = (NodeId::new("w").unwrap(), Generation::from_u64(1));
        let (mut random, mut meter, mut charged) = (fastrand::Rng::with_seed(0), Meter::default(), 0);
        // Each version of the books has its revision. A reader starts from any recent one.
        let (mut versions, mut writes) = (vec![(0, Books::default(), Charges::default())], Vec::new());
        for is_faulty in (0..2_003).map(|step| step < 2_000) {
            if is_faulty && random.u8(..4) == 0 {
                meter.open.add("ann", Charge::new(CORE, Duration::from_secs(1), 1));
                charged += 1;
            }
            let lag = if is_faulty { random.usize(..versions.len().min(3)) } else { 0 };
            let (revision, mut books, mut month) = versions[versions.len() - 1 - lag].clone();
            let reading = meter.read(generation, books.receipt(&worker));
            books.record(0, &worker, reading.statement, &mut month);
            writes.push((revision + 1, books, month));
            while !writes.is_empty() && (!is_faulty || random.bool()) {
                let write = writes.swap_remove(random.usize(..writes.len()));
                let is_lost = is_faulty && random.bool();
                versions.extend((write.0 == versions.len() && !is_lost).then_some(write));
            }
        }
        let expected = Charge { core_us: charged * 1_000_000, gpu_us: charged * 500_000, cpu_us: charged };
        assert_eq!(versions.last().unwrap().2.0["ann"], expected);
    }

    #[test]
    fn jobs_are_charged_once_by_nodes_whose_clocks_differ() {
        let (mut books, mut month) = (Books::default(), Charges::default());
        for seconds in [1_000, 990, 1_010, 1_000, 1_020] {
            books.advance(seconds * 1_000, [("ann".to_owned(), CORE)].into(), &mut month);
        }
        for seconds in [1_030, 1_100] {
            books.advance(seconds * 1_000, BTreeMap::new(), &mut month);
        }
        assert_eq!(month.0["ann"].core_us, 30_000_000);
    }
}
