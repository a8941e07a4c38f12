//! The ledger, which holds the undelivered notices, and records which batches and findings have already caused a notice.
//! This module does no I/O.
//!
//! The ledger also names the *sender*, the one control node that adds and delivers notices. The sender holds a *claim* on
//! that role, which expires unless the sender renews it.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::NodeId;
use phalanx_batch::internal::BatchEnd;
use serde::{Deserialize, Serialize};

use crate::api::cluster::FindingView;
use crate::notice_sender;

/// The maximum number of undelivered notices. At this limit, the notices for further batches and findings are added later,
/// once there is capacity.
const PENDING_MAX: usize = 256;

/// The maximum number of reported subjects that the ledger tracks. A finding has one subject for each name that it is
/// about.
const REPORTED_MAX: usize = 2_048;

/// The maximum length of a line in a notice. It is below the limit for a line of an email.
const LINE_BYTES_MAX: usize = 900;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The interval at which the sender renews its claim.
const RENEWAL_MS: u64 = 2 * MINUTE_MS;

/// How long a claim lasts after its last renewal if the sender's program has failed to deliver a pending notice.
const FAILING_CLAIM_MS: u64 = 90_000;

/// A finding's code, and the name of one thing that the finding is about, such as a node. The name is empty if the finding
/// is about the whole cluster.
pub(super) type Subject = (String, String);

/// The input of the notification program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The ID of the notice, which stays the same if the notice is delivered again.
    pub id: String,
    pub kind: String,
    /// The name of the batch, or the code of the finding.
    pub name: String,
    pub owner: Option<String>,
    pub text: String,
}

impl Message {
    pub(super) fn new(id: String, kind: &str, name: &str, lines: &[&str]) -> Self {
        let line =
            |text: &&str| text[..text.floor_char_boundary(LINE_BYTES_MAX)].replace(char::is_control, " ");
        let text = Vec::from_iter(lines.iter().map(line)).join("\n");
        Self { id, kind: kind.to_owned(), name: line(&name), owner: None, text }
    }

    fn of_end(end: &BatchEnd) -> Self {
        let BatchEnd { id, round, name, outcome, items, failed, .. } = end;
        let summary = match failed {
            0 => format!("Batch {name} {outcome}."),
            _ => format!("Batch {name} {outcome}: {failed} of {items} items failed."),
        };
        let advice = format!("See `phalanx batch describe {name}`.");
        let message =
            Self::new(format!("{id}-{round}"), &format!("batch-{outcome}"), name, &[&summary, &advice]);
        Self { owner: Some(end.owner.replace(char::is_control, " ")), ..message }
    }
}

/// Why the program has not delivered a notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryError {
    /// The exit status, which every operator may read.
    pub summary: String,
    /// The exit status and the end of the program's output. That output may contain secrets.
    pub details: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) message: Message,
    pub(super) error: Option<DeliveryError>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The control node that adds and delivers notices. [`notice_sender`] reads this field and the next one.
    pub(super) sender: NodeId,
    /// When the sender last renewed its claim.
    renewed_ms: u64,
    /// When the last daily notice was added, or else when the ledger was created.
    alive_ms: u64,
    /// For each existing batch whose end has been handled, its round at that time, by batch ID. A retry increases the
    /// round, so the next end of the batch causes a new notice.
    ended: BTreeMap<u64, u32>,
    /// The subjects that have been reported in a notice, and have not been reported as cleared since.
    reported: BTreeSet<Subject>,
    pub(super) pending: Vec<Pending>,
}

pub(super) fn subjects(finding: &FindingView) -> Vec<Subject> {
    let names = if finding.about.is_empty() { &[String::new()][..] } else { &finding.about };
    names.iter().map(|name| (finding.finding.clone(), name.clone())).collect()
}

/// Removes the findings that are about the past, and those that are only a consequence of a control node being down.
pub(super) fn causes(mut findings: Vec<FindingView>) -> Vec<FindingView> {
    let down = findings.iter().find(|it| it.finding == "control-node-down").map(|it| it.about.clone());
    let is_consequence = |finding: &FindingView, down: &Vec<String>| match finding.finding.as_str() {
        "state-voter-unreachable" => finding.about.iter().all(|node| down.contains(node)),
        "batch-files-short" => true,
        _ => false,
    };
    findings
        .retain(|finding| !finding.past && !down.as_ref().is_some_and(|down| is_consequence(finding, down)));
    findings
}

/// Returns the schedule and the hour of a run that has failed. The failure of a retry has neither.
fn failing_hour(end: &BatchEnd) -> Option<(&str, u64)> {
    let is_first_failure = end.outcome == "failed" && end.round == 0;
    is_first_failure.then_some((end.schedule.as_deref()?, end.unix_ms / HOUR_MS))
}

impl Ledger {
    /// Creates a ledger. The batches in `ends` have ended before the ledger existed, and cause no notices.
    pub(super) fn new(sender: NodeId, now_ms: u64, ends: &[BatchEnd]) -> Self {
        Self {
            sender,
            renewed_ms: now_ms,
            alive_ms: now_ms,
            ended: ends.iter().filter(|end| end.is_notified).map(|end| (end.id.0, end.round)).collect(),
            reported: BTreeSet::new(),
            pending: Vec::new(),
        }
    }

    /// Returns whether the claim has not expired, which shows that a control node with a notification program was running
    /// recently.
    pub(super) fn is_claimed(&self, now_ms: u64) -> bool {
        notice_sender::is_claimed(self.renewed_ms, now_ms)
    }

    /// Renews the claim if `node` is the sender and a renewal is due. Another node takes the claim over if the sender is
    /// dead or the claim has expired. The claim expires sooner while the sender's program fails. Returns whether `node` is
    /// now the sender.
    pub(super) fn claim(&mut self, node: &NodeId, is_sender_alive: bool, now_ms: u64) -> bool {
        let is_own = self.sender == *node;
        let is_failing = self.pending.iter().any(|pending| pending.error.is_some())
            && now_ms.abs_diff(self.renewed_ms) >= FAILING_CLAIM_MS;
        if !is_own && is_sender_alive && !is_failing && self.is_claimed(now_ms) {
            return false;
        }

        if !is_own || now_ms.abs_diff(self.renewed_ms) >= RENEWAL_MS {
            self.sender = node.clone();
            self.renewed_ms = now_ms;
        }
        true
    }

    /// Adds a notice, and returns whether there was capacity for it.
    pub(super) fn add(&mut self, message: Message) -> bool {
        let has_capacity = self.pending.len() < PENDING_MAX;
        if has_capacity {
            self.pending.push(Pending { message, error: None });
        }
        has_capacity
    }

    /// Adds what the other side of a fork has left undelivered or has reported. The notices may exceed the usual limit,
    /// because nothing would add them again.
    pub(super) fn merge(&mut self, other: Self) {
        for pending in other.pending {
            if self.pending.iter().all(|it| it.message.id != pending.message.id) {
                self.pending.push(pending);
            }
        }

        // An end that either side has handled needs no further notice, and a finding that either has reported needs one
        // when it clears.
        for (batch, round) in other.ended {
            let ours = self.ended.entry(batch).or_insert(round);
            *ours = round.max(*ours);
        }
        self.reported.extend(other.reported);
    }

    /// Returns the notices that may be delivered now. Those about one finding keep their order, even if the first fails.
    pub(super) fn deliverable(&self) -> Vec<Message> {
        let mut findings = BTreeSet::new();
        let mut messages = Vec::new();
        for Pending { message, .. } in &self.pending {
            let is_finding = matches!(&*message.kind, "finding" | "finding-cleared");
            if !is_finding || findings.insert(&message.name) {
                messages.push(message.clone());
            }
        }
        messages
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.pending.retain(|pending| pending.message.id != id);
    }

    /// Adds a notice for each new end. The failed runs of a schedule give at most one in each hour.
    pub(super) fn add_ends(&mut self, ends: &[BatchEnd]) {
        let earlier = std::mem::take(&mut self.ended);
        let is_handled = |end: &&BatchEnd| earlier.get(&end.id.0) == Some(&end.round);
        let mut reported_hours = BTreeSet::from_iter(ends.iter().filter(is_handled).filter_map(failing_hour));

        for end in ends.iter().filter(|end| end.is_notified) {
            let hour = failing_hour(end);
            let is_repeated = hour.is_some_and(|hour| reported_hours.contains(&hour));
            if is_handled(&end) || is_repeated || self.add(Message::of_end(end)) {
                self.ended.insert(end.id.0, end.round);
                reported_hours.extend(hour);
            }
        }
    }

    /// Once a day, adds a notice that the cluster is running. It replaces the previous such notice, if that is still
    /// undelivered.
    pub(super) fn add_alive(&mut self, cluster: &str, now_ms: u64) {
        if now_ms.abs_diff(self.alive_ms) < DAY_MS {
            return;
        }

        self.remove(&format!("alive-{}", self.alive_ms));
        let text = format!("The cluster {cluster} is running.");
        if self.add(Message::new(format!("alive-{now_ms}"), "alive", cluster, &[&text])) {
            self.alive_ms = now_ms;
        }
    }

    /// Adds a notice for each finding with a subject that is in `lasting`, and has not been reported yet. `lasting` has the
    /// subjects that have persisted long enough to be reported.
    pub(super) fn add_findings(
        &mut self,
        findings: &[FindingView],
        lasting: &BTreeSet<Subject>,
        now_ms: u64,
    ) {
        for (position, finding) in findings.iter().enumerate() {
            let mut new = subjects(finding);
            if !new.iter().any(|subject| lasting.contains(subject) && !self.reported.contains(subject)) {
                continue;
            }

            // The notice describes the whole finding, so record all of its subjects as reported, even those that are not in
            // `lasting` yet.
            new.truncate(REPORTED_MAX.saturating_sub(self.reported.len()));
            let id = format!("finding-{now_ms}-{position}");
            if new.iter().any(|subject| !self.reported.contains(subject))
                && self.add(Message::new(id, "finding", &finding.finding, &[&finding.text, &finding.remedy]))
            {
                self.reported.extend(new);
            }
        }
    }

    /// Reports that findings have cleared. Adds one notice for each finding code that has reported subjects which are no
    /// longer in `current`.
    pub(super) fn clear_findings(&mut self, current: &BTreeSet<Subject>, now_ms: u64) {
        let cleared = Vec::from_iter(self.reported.difference(current).cloned());
        for group in cleared.chunk_by(|one, other| one.0 == other.0) {
            let code = &group[0].0;
            let names =
                Vec::from_iter(group.iter().map(|(_, name)| name.clone()).filter(|it| !it.is_empty()));
            let text = if names.is_empty() {
                format!("The finding {code} has cleared.")
            } else {
                format!("The finding {code} has cleared for {}.", crate::doctor::name_list(&names))
            };

            if self.add(Message::new(format!("cleared-{now_ms}-{code}"), "finding-cleared", code, &[&text])) {
                self.reported.retain(|subject| !group.contains(subject));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::items::BatchId;

    use super::*;
    use crate::notice_sender::CLAIM_MS;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    #[test]
    fn notice_that_a_finding_has_cleared_waits_for_the_finding() {
        let mut ledger = Ledger::new(node("a"), 0, &[]);
        for (id, kind, name) in
            [("1", "finding", "full"), ("2", "finding-cleared", "full"), ("3", "finding", "down")]
        {
            ledger.add(Message::new(id.to_owned(), kind, name, &[]));
        }
        let ids = |ledger: &Ledger| String::from_iter(ledger.deliverable().into_iter().map(|it| it.id));

        assert_eq!(ids(&ledger), "13");
        ledger.remove("1");
        assert_eq!(ids(&ledger), "23");
    }

    fn failure(id: u64, round: u32) -> BatchEnd {
        BatchEnd {
            id: BatchId(id),
            round,
            name: format!("night\r\n{id}"),
            owner: "anna".to_owned(),
            outcome: "failed",
            items: 2,
            failed: 1,
            is_notified: true,
            unix_ms: 0,
            schedule: None,
        }
    }

    #[test]
    fn failing_schedule_gives_one_notice_in_each_hour() {
        let mut ledger = Ledger::new(node("a"), 0, &[]);
        let run =
            |id| BatchEnd { schedule: Some("night".into()), unix_ms: id * 20 * MINUTE_MS, ..failure(id, 0) };

        for id in 1..7 {
            ledger.add_ends(&[run(id - 1), run(id)]);
        }
        assert_eq!(deliver(&mut ledger), [0, 3, 6].map(|id| format!("batch-failed night  {id}")));
    }

    fn deliver(ledger: &mut Ledger) -> Vec<String> {
        ledger.pending.drain(..).map(|it| format!("{} {}", it.message.kind, it.message.name)).collect()
    }

    #[test]
    fn each_end_gives_one_notice_even_after_a_backlog() {
        let mut ledger = Ledger::new(node("a"), 0, &[failure(0, 0)]);
        let mut ends = Vec::from_iter((0..300).map(|id| failure(id, 0)));
        ends.push(BatchEnd { is_notified: false, ..failure(300, 0) });

        let counts = [(); 3].map(|()| {
            ledger.add_ends(&ends);
            deliver(&mut ledger).len()
        });
        assert_eq!(counts, [PENDING_MAX, 299 - PENDING_MAX, 0]);

        ledger.add_ends(&[failure(7, 1)]);
        assert_eq!(deliver(&mut ledger), ["batch-failed night  7"]);
        assert_eq!(ledger.ended.len(), 1);
    }

    #[test]
    fn lasting_finding_is_reported_once_and_cleared_once() {
        let mut ledger = Ledger::new(node("a"), 0, &[]);
        let findings = [FindingView {
            finding: "disk-full".to_owned(),
            about: vec!["a".to_owned(), "b".to_owned()],
            past: false,
            text: String::new(),
            remedy: String::new(),
        }];
        let all = BTreeSet::from_iter(subjects(&findings[0]));

        ledger.add_findings(&findings, &BTreeSet::new(), 1);
        assert!(ledger.pending.is_empty());

        for now_ms in [2, 3] {
            ledger.add_findings(&findings, &all, now_ms);
            ledger.clear_findings(&all, now_ms);
        }
        assert_eq!(deliver(&mut ledger), ["finding disk-full"]);

        for now_ms in [4, 5] {
            ledger.clear_findings(&BTreeSet::new(), now_ms);
        }
        assert_eq!(deliver(&mut ledger), ["finding-cleared disk-full"]);
    }

    #[test]
    fn merge_keeps_the_notices_and_the_reported_findings_of_both_sides() {
        let ends = [1, 2, 3, 4].map(|id| failure(id, 0));
        let mut ours = Ledger::new(node("a"), 0, &[]);
        ours.add_ends(&ends[..2]);

        let mut theirs = Ledger::new(node("b"), 0, &ends[3..]);
        theirs.add_ends(&ends[1..]);
        theirs.reported.insert(("disk-full".to_owned(), "b".to_owned()));

        ours.merge(theirs);
        ours.add_ends(&ends);
        ours.clear_findings(&BTreeSet::new(), 1);
        let ended = [1, 2, 3].map(|id| format!("batch-failed night  {id}"));
        assert_eq!(deliver(&mut ours), [&ended[..], &["finding-cleared disk-full".to_owned()]].concat());
    }

    #[test]
    fn format_1_is_stable() {
        let mut ledger = Ledger::new(node("a"), 7, &[failure(2, 3)]);
        ledger.reported.insert(("c".to_owned(), "n".to_owned()));
        ledger.add(Message::new("i".to_owned(), "k", "n", &["t"]));
        ledger.pending[0].error = Some(DeliveryError { summary: "s".to_owned(), details: "d".to_owned() });

        let stored = b"\x01a\x07\x07\x01\x02\x03\x01\x01c\x01n\x01\x01i\x01k\x01n\0\x01t\x01\x01s\x01d";
        assert_eq!(postcard::to_vec(&ledger).unwrap(), stored);
        assert_eq!(postcard::from_bytes::<Ledger>(stored).unwrap(), ledger);
    }

    #[test]
    fn only_the_latest_daily_notice_waits() {
        let mut ledger = Ledger::new(node("a"), 0, &[]);
        for hour in 0..400 * 24 {
            ledger.add_alive("main", hour * DAY_MS / 24);
        }
        assert_eq!(ledger.pending[0].message.id, format!("alive-{}", 399 * DAY_MS));
        assert_eq!(deliver(&mut ledger), ["alive main"]);
    }

    #[test]
    fn failing_program_gives_way_to_that_of_another_node() {
        let mut ledger = Ledger::new(node("a"), 0, &[]);
        ledger.add_ends(&[failure(1, 0)]);
        assert!(!ledger.claim(&node("b"), true, FAILING_CLAIM_MS));

        ledger.pending[0].error = Some(DeliveryError { summary: String::new(), details: String::new() });
        assert!(ledger.claim(&node("b"), true, FAILING_CLAIM_MS));
        assert!(!ledger.claim(&node("a"), true, FAILING_CLAIM_MS + 1));
    }

    #[test]
    fn claim_moves_only_if_its_node_is_dead_or_has_stopped_renewing() {
        let mut ledger = Ledger::new(node("a"), 0, &[]);
        assert!(ledger.claim(&node("a"), true, CLAIM_MS));
        assert!(!ledger.claim(&node("b"), true, CLAIM_MS + 1));
        assert!(ledger.claim(&node("b"), false, CLAIM_MS + 1));
        assert!(ledger.claim(&node("a"), true, 3 * CLAIM_MS));
    }
}
