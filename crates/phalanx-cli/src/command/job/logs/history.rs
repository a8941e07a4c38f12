//! Finds the logs of attempts that have ended. An instance's record names only its current task, so the
//! earlier tasks are looked up on the workers.

use phalanx::{Attempt, EndedAttempt, EndedTask, InstanceName, InstanceRecord, InstanceState, Jobs, NodeId};
use phalanx_base::sorted::SortedMap;
use phalanx_operator::forms::asked;
use phalanx_operator::{Calls, JobDetails};

use super::tail::Tail;

type Attempts<'d> = Vec<(&'d InstanceRecord, &'d EndedAttempt)>;

/// Returns the recorded failed attempts of a job's instances, oldest first.
pub(super) fn failed(details: &JobDetails) -> Attempts<'_> {
    let runs = details.instances.iter().flat_map(|record| runs(record).map(move |run| (record, run)));
    runs.filter(|(_, run)| run.state == InstanceState::Failed).collect()
}

fn runs(record: &InstanceRecord) -> impl DoubleEndedIterator<Item = &EndedAttempt> + Clone {
    record.ended.iter().filter(|ended| ended.node.is_some() && !ended.was_refused())
}

/// Tracks which attempts have been shown.
#[derive(Default)]
pub(super) struct History {
    /// For each job instance, the latest attempt whose log has been shown or skipped.
    seen: SortedMap<InstanceName, Attempt>,
    /// The ended tasks of each worker that was queried since the job was last polled, or the query's error.
    ended: SortedMap<NodeId, Result<Vec<EndedTask>, String>>,
}

impl History {
    /// Returns the attempts that both started and ended since the previous call. The first call instead
    /// returns the latest attempt of each instance that currently has no task.
    pub(super) fn unread<'d>(&mut self, details: &'d JobDetails) -> Attempts<'d> {
        self.ended.clear();
        let (seen, mut unread) = (std::mem::take(&mut self.seen), Vec::new());
        for record in &details.instances {
            // The caller reads the log of the current task itself.
            let current = Jobs::task(record).map(|_| record.attempt);
            let earlier = runs(record).filter(|run| Some(run.attempt) != current);
            let last = earlier.clone().next_back();
            match seen.get(&record.instance) {
                Some(seen) => {
                    unread.extend(earlier.filter(|run| run.attempt > *seen).map(|run| (record, run)))
                }
                None => unread.extend(last.filter(|_| current.is_none()).map(|run| (record, run))),
            }
            let newest = current.or(last.map(|run| run.attempt));
            self.seen.insert(record.instance.clone(), newest.unwrap_or(Attempt(0)));
        }
        unread
    }

    /// Prints a heading for an attempt, and returns its log if its worker still has it.
    pub(super) async fn open(
        &mut self,
        record: &InstanceRecord,
        run: &EndedAttempt,
        calls: &Calls,
    ) -> Option<Tail> {
        let (instance, node) = (record.instance.to_string(), run.node.clone()?);
        errln!(
            "phalanx: {} attempt {} on {node} {}: {}",
            crate::output::instance_name(&record.job, &instance),
            run.attempt,
            run.state,
            run.reason
        );
        if !self.ended.contains_key(&node) {
            let response = asked(calls, &node).ended_tasks().await;
            self.ended.insert(node.clone(), response.map_err(|error| error.to_string()));
        }
        let name = match &record.instance {
            InstanceName::Index(index) => format!("#{index}"),
            InstanceName::Node(node) => node.to_string(),
        };
        let is_run = |task: &&EndedTask| {
            let own = task.instance.as_ref().map(|own| (own.job(), own.name(), own.attempt()));
            own == Some((record.job.as_str(), &name, run.attempt.0))
        };
        let found = self.ended.get(&node)?.as_ref().map(|tasks| {
            // Take the newest match. An older one belongs to a removed job with the same name.
            tasks.iter().filter(is_run).min_by_key(|task| task.ended_ms_ago)
        });
        let reason = match found {
            Ok(Some(ended)) => return Some(Tail { instance, node, task: ended.task.clone(), from: 0 }),
            Ok(None) => "the worker no longer has it",
            Err(error) => error,
        };
        errln!(
            "phalanx: cannot read the attempt's log: {reason}; `phalanx job describe {} -o json` shows \
             its last lines",
            record.job
        );
        None
    }
}
