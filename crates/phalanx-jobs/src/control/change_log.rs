//! A bounded log of the workers whose entries in a listing have changed.

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

/// The maximum number of workers in one shard's log.
const WORKERS_MAX: usize = 4_096;

/// The latest change of each recently changed worker. Every change has a *version*, counting from 1.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog {
    version: u64,
    by_version: SortedMap<u64, NodeId>,
    by_worker: SortedMap<NodeId, u64>,
    /// The version of the latest change that was dropped from the full log.
    evicted: u64,
}

impl ChangeLog {
    pub(super) fn record(&mut self, worker: &NodeId) {
        self.version += 1;
        if let Some(earlier) = self.by_worker.insert(worker.clone(), self.version) {
            self.by_version.remove(&earlier);
        }
        self.by_version.insert(self.version, worker.clone());
        if self.by_version.len() > WORKERS_MAX
            && let Some((version, oldest)) = self.by_version.pop_first()
        {
            self.by_worker.remove(&oldest);
            self.evicted = version;
        }
    }

    /// Returns the version of the latest change.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Returns every worker that has changed after `version`, or `None` if the log does not cover that version.
    pub(crate) fn since(&self, version: u64) -> Option<impl Iterator<Item = &NodeId>> {
        let is_known = (self.evicted..=self.version).contains(&version);
        is_known.then(|| self.by_version.range(version + 1..).map(|(_, worker)| worker))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_returns_all_later_changes_or_none() {
        let worker = |number: usize| NodeId::new(&format!("w{number}")).unwrap();
        let count = |log: &ChangeLog, version| log.since(version).map(Iterator::count);
        let mut log = ChangeLog::default();
        [0, 1, 1, 1].into_iter().for_each(|number| log.record(&worker(number)));
        assert_eq!([0, 1, 3, 4].map(|version| count(&log, version)), [Some(2), Some(1), Some(1), Some(0)]);
        assert_eq!([5, u64::MAX].map(|version| count(&log, version)), [None, None]);
        (2..=WORKERS_MAX).for_each(|number| log.record(&worker(number)));
        assert_eq!((count(&log, 0), count(&log, 1)), (None, Some(WORKERS_MAX)));
    }
}
