//! Checks task events: they are handled in order, handled once unless something fails, acknowledged only
//! after they are handled, and eventually delivered.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use phalanx_base::{Boot, NodeId};
use phalanx_jobs::wire::TaskId;

use super::{Counts, Violated, name};
use crate::history::Entry;

/// Time within which an event must arrive once the faults have ended.
const ARRIVES_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Log {
    /// The highest event sequence number that has been handled. The next field, `handled_in`, is the worker's
    /// ownership epoch when that event was handled.
    handled: u64,
    handled_in: u64,
    ended: bool,
    /// The sequence number and emit time of each event that has not been handled yet.
    waiting: VecDeque<(u64, Duration)>,
}

/// The ownership epochs of a worker. A new epoch starts when the worker changes its owner without a handover.
/// An event handled in one epoch may be handled again in another.
#[derive(Debug, Default)]
struct Epochs {
    current: u64,
    /// For each control node, the epoch in which it last became the worker's owner. A new epoch starts
    /// whenever the worker changes its owner without a handover.
    granted_in: BTreeMap<Boot, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Events {
    logs: BTreeMap<(Boot, TaskId), Log>,
    epochs: BTreeMap<Boot, Epochs>,
    /// The current incarnation of each running worker.
    running: BTreeMap<NodeId, Boot>,
    quiet_since: Option<Duration>,
    handled: u64,
    redelivered: u64,
    gaps: u64,
}

impl Events {
    pub(super) fn check(&mut self, at: Duration, entry: &Entry, violated: &mut Vec<Violated>) {
        match entry {
            Entry::Quiet => self.quiet_since = Some(at),
            Entry::FaultBegan(_) => self.quiet_since = None,
            Entry::Started { boot, .. } => drop(self.running.insert(boot.node.clone(), boot.clone())),
            Entry::Stopped { boot, .. } => drop(self.running.remove(&boot.node)),
            Entry::Granted { worker, control, given, .. } => {
                let epochs = self.epochs.entry(worker.clone()).or_default();
                epochs.current += u64::from(!given);
                epochs.granted_in.insert(control.clone(), epochs.current);
            }
            Entry::Emitted { worker, task, sequence } => {
                let Some(boot) = self.running.get(worker) else { return };
                let log = self.logs.entry((boot.clone(), task.clone())).or_default();
                // On a slow node, a task may record an event only after the handler has processed it.
                if *sequence > log.handled {
                    log.waiting.push_back((*sequence, at));
                }
            }
            Entry::Acknowledged { worker, task, through } => {
                // Skip tasks whose job class records no history.
                let Some(log) = self.logs.get(&(worker.clone(), task.clone())) else { return };
                if *through > log.handled {
                    let what = format!(
                        "event {through} of {task} was acknowledged, but the last handled event is {}",
                        log.handled
                    );
                    violated.push((name::ACKNOWLEDGED_AFTER, what));
                }
            }
            Entry::Handled { .. } => self.check_handled(entry, violated),
            _ => {}
        }
    }

    fn check_handled(&mut self, entry: &Entry, violated: &mut Vec<Violated>) {
        let Entry::Handled { at: control, worker, task, sequences, after, ends, gap } = entry else { return };
        let epoch = self
            .epochs
            .get(worker)
            .and_then(|epochs| epochs.granted_in.get(control))
            .copied()
            .unwrap_or_default();
        let log = self.logs.entry((worker.clone(), task.clone())).or_default();
        let (first, last) = *sequences;
        let prefix = format!("{control} handled events {first} to {last} of {task}");
        // When a worker restarts, the event logs of its previous process end with a gap up to `u64::MAX`,
        // followed by the end of the task.
        let lost = *ends && first == u64::MAX && *after == u64::MAX;
        if lost {
            log.ended = true;
            return;
        }
        if after.checked_add(1) != Some(first) || last < first {
            violated.push((name::EVENTS_IN_ORDER, format!("{prefix}, but its checkpoint is at {after}")));
        }
        if *after > log.handled {
            let what = format!(
                "{prefix} with its checkpoint at {after}, but the last handled event is {}",
                log.handled
            );
            violated.push((name::EVENTS_IN_ORDER, what));
        }
        if first <= log.handled {
            self.redelivered += 1;
            if epoch == log.handled_in {
                violated.push((
                    name::EVENT_ONCE,
                    format!("{prefix}, but events up to {} were already handled", log.handled),
                ));
            }
        } else if log.ended {
            violated.push((name::EVENTS_IN_ORDER, format!("{prefix} after the task ended")));
        }
        if last >= log.handled {
            (log.handled, log.handled_in) = (last, epoch);
        }
        log.ended |= ends;
        while log.waiting.front().is_some_and(|(sequence, _)| *sequence <= last) {
            log.waiting.pop_front();
        }
        self.handled += 1;
        self.gaps += u64::from(*gap);
    }

    pub(super) fn finish(&mut self, at: Duration) -> Vec<Violated> {
        let Some(quiet) = self.quiet_since else { return Vec::new() };
        let mut violated = Vec::new();
        for ((worker, task), log) in &self.logs {
            let runs = self.running.get(&worker.node) == Some(worker);
            if let Some((sequence, emitted)) = log.waiting.front()
                && runs
                && (*emitted).max(quiet) + ARRIVES_WITHIN < at
            {
                let what = format!(
                    "event {sequence} of {task} on {worker}, emitted at {emitted:.1?}, never arrived"
                );
                violated.push((name::EVENTS_ARRIVE, what));
            }
        }
        violated
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        (counts.events, counts.events_again, counts.gaps) = (self.handled, self.redelivered, self.gaps);
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_history::{
        TestHistory, acknowledged, boot, emitted, ended, granted, handed_over, handled, handled_after,
        missing, next_boot, stopped, task,
    };
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a history in which `a` owns `w`, and `w` has emitted three events.
    fn three_emitted() -> TestHistory {
        let history = TestHistory::begin().then(&granted("a", 1));
        history.then(&emitted(1)).then(&emitted(2)).then(&emitted(3))
    }

    #[test]
    fn events_in_order_are_accepted() {
        let history = three_emitted().then(&handled("a", 1)).then(&acknowledged(1)).then(&handled("a", 2));
        let history = history.then(&handled("a", 3)).then(&ended("a", 4, 3)).then(&acknowledged(4));
        let counts = history.counts();
        assert_eq!((counts.events, counts.events_again, counts.gaps), (4, 0, 0));
        history.then(&Entry::Quiet).wait(ARRIVES_WITHIN + SECOND).assert_no_violations();
    }

    #[test]
    fn skipped_event_is_a_violation() {
        three_emitted()
            .then(&handled("a", 1))
            .then(&handled_after("a", (3, 3), 1))
            .assert_violates(&[name::EVENTS_IN_ORDER]);
    }

    #[test]
    fn checkpoint_ahead_of_the_handled_events_is_a_violation() {
        three_emitted()
            .then(&handled("a", 1))
            .then(&handled("a", 3))
            .assert_violates(&[name::EVENTS_IN_ORDER]);
    }

    #[test]
    fn events_that_do_not_follow_the_checkpoint_are_a_violation() {
        // After a failover, the handler has the last acknowledged checkpoint, and events must resume from
        // there.
        let history = three_emitted().then(&handled("a", 1)).then(&handled("a", 2)).then(&granted("b", 2));
        history.then(&handled_after("b", (3, 3), 0)).assert_violates(&[name::EVENTS_IN_ORDER]);
    }

    #[test]
    fn event_after_the_task_ended_is_a_violation() {
        let history = three_emitted().then(&handled("a", 1)).then(&ended("a", 2, 1));
        history.then(&handled("a", 3)).assert_violates(&[name::EVENTS_IN_ORDER]);
    }

    #[test]
    fn redelivery_without_a_failure_is_a_violation() {
        three_emitted().then(&handled("a", 1)).then(&handled("a", 1)).assert_violates(&[name::EVENT_ONCE]);
        three_emitted()
            .then(&handled("a", 1))
            .then(&handed_over("b", 2))
            .then(&handled("b", 1))
            .assert_violates(&[name::EVENT_ONCE]);
        three_emitted()
            .then(&missing("a", 1, 2))
            .then(&missing("a", 1, 2))
            .assert_violates(&[name::EVENT_ONCE]);
        three_emitted().then(&missing("a", 1, 2)).then(&handled("a", 2)).assert_violates(&[name::EVENT_ONCE]);
    }

    #[test]
    fn redelivery_after_a_failure_is_accepted() {
        let history = three_emitted().then(&handled("a", 1)).then(&granted("b", 2)).then(&handled("b", 1));
        assert_eq!(history.counts().events_again, 1);
        history.assert_no_violations();
    }

    #[test]
    fn one_failure_allows_only_one_redelivery() {
        let history = three_emitted().then(&handled("a", 1)).then(&granted("b", 2)).then(&handled("b", 1));
        history.then(&handed_over("a", 3)).then(&handled("a", 1)).assert_violates(&[name::EVENT_ONCE]);
    }

    #[test]
    fn acknowledging_an_unhandled_event_is_a_violation() {
        three_emitted().then(&acknowledged(1)).assert_violates(&[name::ACKNOWLEDGED_AFTER]);
        three_emitted()
            .then(&handled("a", 1))
            .then(&acknowledged(2))
            .assert_violates(&[name::ACKNOWLEDGED_AFTER]);
    }

    #[test]
    fn acknowledgements_of_unrecorded_tasks_are_ignored() {
        TestHistory::begin().then(&granted("a", 1)).then(&acknowledged(7)).assert_no_violations();
    }

    #[test]
    fn gap_covers_lost_events() {
        let history = three_emitted().then(&missing("a", 1, 2)).then(&acknowledged(2)).then(&handled("a", 3));
        assert_eq!((history.counts().events, history.counts().gaps), (2, 1));
        history.then(&Entry::Quiet).wait(ARRIVES_WITHIN + SECOND).assert_no_violations();
    }

    #[test]
    fn short_or_reversed_gap_is_a_violation() {
        let short = three_emitted().then(&missing("a", 1, 1)).then(&handled("a", 3));
        short.assert_violates(&[name::EVENTS_IN_ORDER]);
        let backwards =
            three_emitted().then(&handled("a", 1)).then(&handled("a", 2)).then(&missing("a", 3, 2));
        backwards.assert_violates(&[name::EVENTS_IN_ORDER]);
    }

    #[test]
    fn worker_restart_ends_the_logs_of_the_previous_boot() {
        let history = three_emitted().then(&handled("a", 1)).then(&missing("a", 2, u64::MAX));
        history.then(&ended("a", u64::MAX, u64::MAX)).assert_no_violations();
    }

    #[test]
    fn event_after_the_last_sequence_number_is_a_violation() {
        let history = three_emitted().then(&missing("a", 1, u64::MAX));
        let history = history.then(&handled_after("a", (u64::MAX, u64::MAX), u64::MAX));
        history.assert_violates(&[name::EVENTS_IN_ORDER, name::EVENT_ONCE]);
    }

    #[test]
    fn event_that_never_arrives_is_a_violation() {
        let quiet = || three_emitted().then(&handled("a", 1)).then(&Entry::Quiet);
        quiet().wait(ARRIVES_WITHIN).assert_no_violations();
        quiet().wait(ARRIVES_WITHIN + SECOND).end().assert_violates(&[name::EVENTS_ARRIVE]);
        let late = TestHistory::begin().then(&Entry::Quiet).wait(ARRIVES_WITHIN).then(&emitted(1));
        late.wait(ARRIVES_WITHIN).assert_no_violations();
    }

    #[test]
    fn event_need_not_arrive_during_faults_or_after_its_worker_stopped() {
        three_emitted().wait(10 * ARRIVES_WITHIN).assert_no_violations();
        let again = three_emitted().then(&Entry::Quiet).then(&Entry::FaultBegan("crash a".to_owned()));
        again.wait(10 * ARRIVES_WITHIN).assert_no_violations();
        three_emitted()
            .then(&Entry::Quiet)
            .then(&stopped("w"))
            .wait(10 * ARRIVES_WITHIN)
            .assert_no_violations();
        let restarted = Entry::Started { boot: next_boot("w"), is_control: false };
        let history = three_emitted().then(&stopped("w")).then(&restarted).then(&Entry::Quiet);
        history.wait(10 * ARRIVES_WITHIN).assert_no_violations();
    }

    #[test]
    fn emit_may_be_recorded_after_the_event_was_handled() {
        let history = TestHistory::begin().then(&granted("a", 1)).then(&handled("a", 1)).then(&emitted(1));
        history.then(&Entry::Quiet).wait(ARRIVES_WITHIN + SECOND).assert_no_violations();
    }

    #[test]
    fn logs_of_different_boots_are_independent() {
        let history = three_emitted().then(&handled("a", 1)).then(&handled("a", 2));
        let (at, worker, sequences) = (boot("a"), next_boot("w"), (1, 1));
        let first = Entry::Handled { at, worker, task: task(), sequences, after: 0, ends: false, gap: false };
        history.then(&first).assert_no_violations();
    }
}
