//! Tracks the work that workers have started, and the work that was cancelled before it finished.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use crate::wait::soon;

#[derive(Debug, Default)]
struct State {
    numbers: u64,
    begun: BTreeMap<u64, u32>,
    dropped: BTreeSet<u64>,
}

/// The requests and tasks that workers have started, keyed by a number that the test assigns. Clones share
/// their state, and all workers of a cluster write to the same ledger.
#[derive(Debug, Clone, Default)]
pub struct Ledger(watch::Sender<State>);

/// A guard for a running piece of test work. If the guard is dropped before `finish` is called, the work is
/// recorded as cancelled.
#[derive(Debug)]
pub(crate) struct Unfinished {
    ledger: Ledger,
    number: u64,
    finished: bool,
}

impl Ledger {
    pub(crate) fn begin(&self, number: u64) -> Unfinished {
        self.0.send_modify(|state| *state.begun.entry(number).or_default() += 1);
        Unfinished { ledger: self.clone(), number, finished: false }
    }

    /// Returns a new number that identifies a piece of test work and is unique in the cluster.
    #[must_use]
    pub fn number(&self) -> u64 {
        let mut number = 0;
        self.0.send_modify(|state| {
            state.numbers += 1;
            number = state.numbers;
        });
        number
    }

    /// Returns how many times the work with this number was started.
    #[must_use]
    pub fn begun(&self, number: u64) -> u32 {
        self.0.borrow().begun.get(&number).copied().unwrap_or_default()
    }

    /// Returns whether the work with this number was dropped before it finished.
    #[must_use]
    pub fn was_dropped(&self, number: u64) -> bool {
        self.0.borrow().dropped.contains(&number)
    }

    /// Returns the identifying number of each piece of test work that was started more than once.
    #[must_use]
    pub fn begun_twice(&self) -> Vec<u64> {
        let state = self.0.borrow();
        state.begun.iter().filter(|(_, times)| **times > 1).map(|(number, _)| *number).collect()
    }

    /// Waits until the work with this number has started.
    pub async fn wait_begun(&self, number: u64) {
        let mut state = self.0.subscribe();
        let begun = state.wait_for(|state| state.begun.contains_key(&number));
        let _ = soon(&format!("work {number} starts"), begun).await;
    }

    /// Waits until the future that runs the work item with this number has been dropped.
    pub async fn wait_dropped(&self, number: u64) {
        let mut state = self.0.subscribe();
        let dropped = state.wait_for(|state| state.dropped.contains(&number));
        let _ = soon(&format!("work {number} is dropped"), dropped).await;
    }
}

impl Unfinished {
    pub(crate) fn finish(mut self) {
        self.finished = true;
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.finished {
            self.ledger.0.send_modify(|state| {
                state.dropped.insert(self.number);
            });
        }
    }
}
