//! Checks requests, task starts and commands: each runs at most once and has one outcome, which is accurate
//! and arrives in time.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::{Boot, NodeId};

use super::{Counts, Violated, name};
use crate::history::{End, Entry};

/// How long after its deadline a call's outcome may still arrive.
const GRACE: Duration = Duration::from_secs(1);

/// The maximum time from a task's start until its handler runs. The limit allows for the worker being paused
/// in between.
const START_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Call {
    at: Option<Boot>,
    worker: Option<NodeId>,
    starts: bool,
    deadline: Duration,
    ran: u64,
    /// Whether the worker stopped before the task's handler ran.
    worker_stopped_first: bool,
    end: Option<End>,
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    calls: BTreeMap<u64, Call>,
}

impl Calls {
    pub(super) fn check(&mut self, at: Duration, entry: &Entry, violated: &mut Vec<Violated>) {
        match entry {
            Entry::Called { number, at, worker, starts, deadline } => {
                let call = self.calls.entry(*number).or_default();
                (call.at, call.worker) = (Some(at.clone()), Some(worker.clone()));
                (call.starts, call.deadline) = (*starts, *deadline);
            }
            Entry::Stopped { boot, .. } => {
                for call in self.calls.values_mut() {
                    if call.at.as_ref() == Some(boot) && call.end.is_none() {
                        call.end = Some(End::Abandoned);
                    }
                    // A task whose handler has not run before its worker stops will never run.
                    if call.starts && call.worker.as_ref() == Some(&boot.node) {
                        call.worker_stopped_first |= call.ran == 0;
                    }
                }
            }
            Entry::Ran { number, worker } => {
                let call = self.calls.entry(*number).or_default();
                call.ran += 1;
                if call.worker.as_ref().is_some_and(|target| target != worker) {
                    violated.push((
                        name::CALL_ONCE,
                        format!("call {number} was addressed to {:?} but ran on {worker}", call.worker),
                    ));
                }
                if call.ran > 1 {
                    violated.push((
                        name::CALL_ONCE,
                        format!("call {number} ran {} times, most recently on {worker}", call.ran),
                    ));
                }
                if call.end == Some(End::NotExecuted) {
                    violated.push((
                        name::CALL_ONCE,
                        format!("call {number} ran on {worker} after it was reported as not executed"),
                    ));
                }
            }
            Entry::Answered { number, end, hindered } => {
                self.check_outcome(at, *number, *end, *hindered, violated);
            }
            _ => {}
        }
    }

    fn check_outcome(
        &mut self,
        at: Duration,
        number: u64,
        end: End,
        hindered: bool,
        violated: &mut Vec<Violated>,
    ) {
        let call = self.calls.entry(number).or_default();
        if let Some(before) = call.end {
            violated.push((
                name::ONE_OUTCOME,
                format!("call {number} ended as {before:?}, and again as {end:?}"),
            ));
        }
        call.end = Some(end);
        match end {
            End::NotExecuted if call.ran > 0 => {
                violated
                    .push((name::CALL_ONCE, format!("call {number} ran but was reported as not executed")));
            }
            End::Done if call.ran == 0 && !call.starts => {
                violated.push((name::CALL_ONCE, format!("call {number} was reported as done but never ran")));
            }
            _ => {}
        }
        if at > call.deadline + GRACE && !hindered && end != End::Abandoned {
            let late = at.saturating_sub(call.deadline).as_millis();
            violated.push((name::CALL_IN_TIME, format!("call {number} ended {late} ms after its deadline")));
        }
    }

    pub(super) fn finish(&mut self, at: Duration) -> Vec<Violated> {
        let late = |call: &Call| call.end.is_none() && call.deadline + GRACE < at;
        let missing = self.calls.iter().filter(|(_, call)| late(call));
        let mut violated: Vec<Violated> =
            missing.map(|(number, _)| (name::CALL_IN_TIME, format!("call {number} never ended"))).collect();
        let never_ran =
            |call: &Call| call.end == Some(End::Done) && call.ran == 0 && !call.worker_stopped_first;
        let never_ran =
            self.calls.iter().filter(|(_, call)| never_ran(call) && call.deadline + START_TIME < at);
        violated.extend(never_ran.map(|(number, _)| {
            (name::CALL_ONCE, format!("task {number} was reported as started but never ran"))
        }));
        violated
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        let ended = |end| self.calls.values().filter(|call| call.end == Some(end)).count() as u64;
        counts.calls = self.calls.len() as u64;
        (counts.calls_done, counts.calls_unknown) = (ended(End::Done), ended(End::Unknown));
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_history::{TestHistory, answered, boot, called, called_to_start, ran, stopped};
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(5);
    const LONG: Duration = Duration::from_secs(600);

    fn pending_call() -> TestHistory {
        TestHistory::begin().then(&called(1, DEADLINE))
    }

    #[test]
    fn accurate_outcomes_are_accepted() {
        pending_call().then(&ran(1)).then(&answered(1, End::Done)).wait(LONG).assert_no_violations();
        pending_call().then(&ran(1)).then(&answered(1, End::Aborted)).wait(LONG).assert_no_violations();
        pending_call().then(&answered(1, End::NotExecuted)).wait(LONG).assert_no_violations();
        // A call with an unknown outcome may run before the outcome is reported, afterwards, or never.
        pending_call().then(&answered(1, End::Unknown)).wait(LONG).assert_no_violations();
        pending_call().then(&ran(1)).then(&answered(1, End::Unknown)).wait(LONG).assert_no_violations();
        pending_call().then(&answered(1, End::Unknown)).then(&ran(1)).wait(LONG).assert_no_violations();
    }

    #[test]
    fn call_that_runs_twice_is_a_violation() {
        pending_call().then(&ran(1)).then(&ran(1)).assert_violates(&[name::CALL_ONCE]);
        let answered = pending_call().then(&ran(1)).then(&answered(1, End::Done));
        answered.then(&ran(1)).assert_violates(&[name::CALL_ONCE]);
    }

    #[test]
    fn call_that_ran_cannot_be_reported_as_not_executed() {
        pending_call().then(&ran(1)).then(&answered(1, End::NotExecuted)).assert_violates(&[name::CALL_ONCE]);
        pending_call().then(&answered(1, End::NotExecuted)).then(&ran(1)).assert_violates(&[name::CALL_ONCE]);
    }

    #[test]
    fn call_that_never_ran_cannot_be_reported_as_done() {
        pending_call().then(&answered(1, End::Done)).assert_violates(&[name::CALL_ONCE]);
    }

    #[test]
    fn started_task_may_run_late_but_must_run() {
        let started =
            || TestHistory::begin().then(&called_to_start(1, DEADLINE)).then(&answered(1, End::Done));
        started().wait(DEADLINE).then(&ran(1)).wait(LONG).assert_no_violations();
        started().wait(DEADLINE).assert_no_violations();
        started().wait(LONG).end().assert_violates(&[name::CALL_ONCE]);
        started().then(&ran(1)).then(&ran(1)).assert_violates(&[name::CALL_ONCE]);
        // The task ends with its worker's process.
        started().then(&stopped("w")).wait(LONG).assert_no_violations();
    }

    #[test]
    fn second_outcome_is_a_violation() {
        let done = || pending_call().then(&ran(1)).then(&answered(1, End::Done));
        done().then(&answered(1, End::Unknown)).assert_violates(&[name::ONE_OUTCOME]);
        done().then(&answered(1, End::Done)).assert_violates(&[name::ONE_OUTCOME]);
    }

    #[test]
    fn outcome_after_the_deadline_is_a_violation() {
        let (in_time, late) = (DEADLINE + GRACE, DEADLINE + GRACE + Duration::from_millis(1));
        pending_call().wait(in_time).then(&answered(1, End::Unknown)).assert_no_violations();
        pending_call().wait(late).then(&answered(1, End::Unknown)).assert_violates(&[name::CALL_IN_TIME]);
        // A paused node cannot report the outcome in time.
        let hindered = Entry::Answered { number: 1, end: End::Unknown, hindered: true };
        pending_call().wait(late).then(&hindered).assert_no_violations();
    }

    #[test]
    fn call_that_never_ends_is_a_violation() {
        pending_call().wait(LONG).end().assert_violates(&[name::CALL_IN_TIME]);
        pending_call().wait(DEADLINE).assert_no_violations();
    }

    #[test]
    fn call_of_a_stopped_caller_needs_no_outcome() {
        pending_call().then(&stopped("a")).wait(LONG).assert_no_violations();
        // The call must still end if the process that stops is another node, or another generation of the
        // caller's node.
        pending_call().then(&stopped("b")).wait(LONG).end().assert_violates(&[name::CALL_IN_TIME]);
        let earlier = Boot { generation: phalanx_base::Generation::from_u64(0), ..boot("a") };
        let stopped = Entry::Stopped { boot: earlier, killed: true };
        pending_call().then(&stopped).wait(LONG).end().assert_violates(&[name::CALL_IN_TIME]);
    }

    #[test]
    fn calls_are_counted_by_outcome() {
        let history = pending_call().then(&ran(1)).then(&answered(1, End::Done));
        let history = history.then(&called(2, DEADLINE)).then(&answered(2, End::Unknown));
        let history = history.then(&called(3, DEADLINE)).then(&answered(3, End::NotExecuted));
        let counts = history.counts();
        assert_eq!((counts.calls, counts.calls_done, counts.calls_unknown), (3, 1, 1));
    }
}
