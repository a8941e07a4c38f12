//! Deletes the artifacts that no job has referred to for an hour. Every control node does this, by its monotonic clock.

use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_node::internal::{Records, Write};
use tokio::time::{Instant, sleep};

use super::JobTables;
use crate::model::artifact::{TABLE, record_name};

/// How long an unused artifact is kept after its last change, which covers the time from an upload to its job.
const RETENTION: Duration = Duration::from_secs(3_600);

const INTERVAL: Duration = Duration::from_secs(600);

/// The revision of each unused artifact, and when it was first found to be unused.
#[derive(Default)]
struct Unused(SortedMap<String, (u64, Instant)>);

impl Unused {
    /// Records the artifacts that are unused now, and returns those that are due.
    fn update(&mut self, now: Instant, unused: Vec<(String, u64)>) -> Vec<(String, u64)> {
        let before = std::mem::take(&mut self.0);
        for (name, revision) in unused {
            let known = before.get(&name).copied().filter(|known| known.0 == revision);
            self.0.insert(name, known.unwrap_or((revision, now)));
        }
        let due = self.0.iter().filter(|(_, (_, since))| now - *since >= RETENTION);
        due.map(|(name, (revision, _))| (name.clone(), *revision)).collect()
    }
}

pub(super) async fn run(records: Records, jobs: JobTables) {
    let (mut changes, mut unused) = (records.changes(), Unused::default());
    // Without artifacts there is no timer.
    loop {
        while records.list(TABLE).is_empty() {
            if changes.changed().await.is_err() {
                return;
            }
        }
        sleep(INTERVAL).await;
        if records.catch_up().await.is_err() {
            continue;
        }
        // The revisions are read first, because a job that refers to an artifact later changes its revision.
        let stored = records.list(TABLE).into_iter().map(|(name, record)| (name, record.revision));
        let used: SortedSet<_> = jobs.references(&records).values().flatten().map(record_name).collect();
        let candidates = stored.filter(|(name, _)| !used.contains(name)).collect();
        for (name, revision) in unused.update(Instant::now(), candidates) {
            let write = Write::new().if_revision(TABLE, &name, Some(revision)).delete(TABLE, &name);
            if records.commit(write).await.is_ok() {
                tracing::info!(hash = name, "deleted an unused artifact");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_or_renewal_restarts_the_retention() {
        let (mut unused, start) = (Unused::default(), Instant::now());
        let list = |all: &[(&str, u64)]| -> Vec<_> { all.iter().map(|it| (it.0.to_owned(), it.1)).collect() };
        assert_eq!(unused.update(start, list(&[("idle", 1), ("renewed", 2), ("used", 3)])), []);
        assert_eq!(unused.update(start + INTERVAL, list(&[("idle", 1), ("renewed", 4)])), []);
        let due = unused.update(start + RETENTION, list(&[("idle", 1), ("renewed", 4), ("used", 3)]));
        assert_eq!(due, list(&[("idle", 1)]));
    }
}
