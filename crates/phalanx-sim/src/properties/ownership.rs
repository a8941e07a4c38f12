//! Checks worker ownership: the acceptance of owners, their fencing tokens, and the calls and events that
//! depend on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx_base::{Boot, Fence};

use super::{Counts, Violated, name};
use crate::history::Entry;

/// Time after the last fault during which workers may still change owner. It covers the time until each
/// worker has a proxy, the cluster has settled, and each worker is hosted by its owner.
const MOVES_UNTIL: Duration = Duration::from_secs(90);

/// The ownership state of one worker process.
#[derive(Debug, Default)]
struct Ownership {
    current: Option<(Boot, Fence)>,
    /// The highest fencing token that the worker has issued.
    issued: Fence,
    /// The control nodes that handed the worker over and have not owned it since.
    handed_over_by: BTreeSet<Boot>,
}

#[derive(Debug, Default)]
pub(super) struct Grants {
    controls: BTreeSet<Boot>,
    workers: BTreeMap<Boot, Ownership>,
    quiet_since: Option<Duration>,
    granted: u64,
    handovers: u64,
}

impl Grants {
    pub(super) fn check(&mut self, at: Duration, entry: &Entry, violated: &mut Vec<Violated>) {
        match entry {
            Entry::Started { boot, is_control: true } => drop(self.controls.insert(boot.clone())),
            Entry::Quiet => self.quiet_since = Some(at),
            Entry::FaultBegan(_) => self.quiet_since = None,
            Entry::Granted { worker, control, fence, given } => {
                self.check_grant(worker, control, *fence, *given, violated);
                if self.quiet_since.is_some_and(|since| at > since + MOVES_UNTIL) {
                    violated.push((
                        name::QUIET,
                        format!("{worker} moved to {control} although the cluster had settled"),
                    ));
                }
            }
            Entry::Orphaned { worker } | Entry::Stopped { boot: worker, .. } => {
                self.workers.entry(worker.clone()).or_default().current = None;
            }
            Entry::Begun { worker, call, fence } => {
                let current = self.workers.get(worker).and_then(|ownership| ownership.current.as_ref());
                if current.is_none_or(|(_, current)| current != fence) {
                    let shown = current
                        .map_or("none".to_owned(), |(control, fence)| format!("{fence} (owner {control})"));
                    let what = format!(
                        "{worker} started call {call} under fence {fence}, but the current fence is \
                         {shown}"
                    );
                    violated.push((name::PRESENT_FENCE, what));
                }
            }
            Entry::Handled { at: control, worker, task, sequences, .. }
                if self
                    .workers
                    .get(worker)
                    .is_some_and(|ownership| ownership.handed_over_by.contains(control)) =>
            {
                let what =
                    format!("{control} handled events {sequences:?} of {task} after handing {worker} over");
                violated.push((name::FORMER_HOLDER, what));
            }
            _ => {}
        }
    }

    fn check_grant(
        &mut self,
        worker: &Boot,
        control: &Boot,
        fence: Fence,
        given: bool,
        violated: &mut Vec<Violated>,
    ) {
        self.granted += 1;
        self.handovers += u64::from(given);
        if !self.controls.contains(control) {
            violated.push((
                name::AUTHENTICATED,
                format!("{worker} accepted {control} as its owner, which is not a control node"),
            ));
        }
        let ownership = self.workers.entry(worker.clone()).or_default();
        if fence <= ownership.issued {
            let what = format!("{worker} issued fence {fence} to {control} after fence {}", ownership.issued);
            violated.push((name::FENCE_ONCE, what));
        }
        ownership.issued = ownership.issued.max(fence);
        let former = ownership.current.replace((control.clone(), fence));
        if let (true, Some((former, _))) = (given, former) {
            ownership.handed_over_by.insert(former);
        }
        ownership.handed_over_by.remove(control);
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        (counts.grants, counts.handovers) = (self.granted, self.handovers);
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_history::{
        TestHistory, begun, boot, granted, handed_over, handled, next_boot, orphaned,
    };
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn owned() -> TestHistory {
        TestHistory::begin().then(&granted("a", 1))
    }

    #[test]
    fn valid_owner_changes_are_accepted() {
        let history = owned().then(&begun(1)).then(&handled("a", 1));
        let history = history.then(&handed_over("b", 2)).then(&begun(2)).then(&handled("b", 2));
        let history = history.then(&orphaned()).then(&granted("a", 3)).then(&begun(3));
        let counts = history.counts();
        assert_eq!((counts.grants, counts.handovers), (3, 1));
        history.assert_no_violations();
    }

    #[test]
    fn call_under_another_fence_is_a_violation() {
        owned().then(&granted("b", 2)).then(&begun(1)).assert_violates(&[name::PRESENT_FENCE]);
        owned().then(&begun(2)).assert_violates(&[name::PRESENT_FENCE]);
    }

    #[test]
    fn call_without_an_owner_is_a_violation() {
        TestHistory::begin().then(&begun(1)).assert_violates(&[name::PRESENT_FENCE]);
        owned().then(&orphaned()).then(&begun(1)).assert_violates(&[name::PRESENT_FENCE]);
    }

    #[test]
    fn call_under_the_fence_of_an_earlier_boot_is_a_violation() {
        let (worker, fence) = (next_boot("w"), Fence(1));
        let call = phalanx_jobs::wire::CallId { caller: boot("a"), sequence: 1 };
        owned().then(&Entry::Begun { worker, call, fence }).assert_violates(&[name::PRESENT_FENCE]);
    }

    #[test]
    fn fence_that_does_not_increase_is_a_violation() {
        owned().then(&granted("b", 1)).assert_violates(&[name::FENCE_ONCE]);
        owned().then(&granted("a", 1)).assert_violates(&[name::FENCE_ONCE]);
        owned().then(&granted("b", 5)).then(&granted("a", 4)).assert_violates(&[name::FENCE_ONCE]);
        // A worker that lost its owner must still not issue the same fencing token again.
        owned().then(&orphaned()).then(&granted("b", 1)).assert_violates(&[name::FENCE_ONCE]);
    }

    #[test]
    fn fences_of_different_boots_are_independent() {
        let (worker, control) = (next_boot("w"), boot("b"));
        owned()
            .then(&Entry::Granted { worker, control, fence: Fence(1), given: false })
            .assert_no_violations();
    }

    #[test]
    fn owner_that_is_not_a_control_node_is_a_violation() {
        TestHistory::begin().then(&granted("w", 1)).assert_violates(&[name::AUTHENTICATED]);
        TestHistory::begin().then(&granted("stranger", 1)).assert_violates(&[name::AUTHENTICATED]);
        let (worker, control) = (boot("w"), next_boot("a"));
        let never_started = Entry::Granted { worker, control, fence: Fence(1), given: false };
        TestHistory::begin().then(&never_started).assert_violates(&[name::AUTHENTICATED]);
    }

    #[test]
    fn handling_events_after_a_handover_is_a_violation() {
        owned().then(&handed_over("b", 2)).then(&handled("a", 1)).assert_violates(&[name::FORMER_HOLDER]);
    }

    #[test]
    fn former_owner_that_regains_the_worker_may_handle_events() {
        owned()
            .then(&handed_over("b", 2))
            .then(&handed_over("a", 3))
            .then(&handled("a", 1))
            .assert_no_violations();
        owned()
            .then(&handed_over("b", 2))
            .then(&granted("a", 3))
            .then(&handled("a", 1))
            .assert_no_violations();
    }

    #[test]
    fn owner_replaced_without_a_handover_may_still_handle_events() {
        owned().then(&granted("b", 2)).then(&handled("a", 1)).assert_no_violations();
    }

    #[test]
    fn move_in_a_settled_cluster_is_a_violation() {
        let quiet = || owned().then(&Entry::Quiet);
        quiet().wait(MOVES_UNTIL).then(&handed_over("b", 2)).assert_no_violations();
        quiet().wait(MOVES_UNTIL + SECOND).then(&handed_over("b", 2)).assert_violates(&[name::QUIET]);
        owned().wait(MOVES_UNTIL + SECOND).then(&handed_over("b", 2)).assert_no_violations();
        let again = quiet().wait(MOVES_UNTIL).then(&Entry::FaultBegan("crash a".to_owned()));
        again.wait(SECOND).then(&granted("b", 2)).assert_no_violations();
    }
}
