//! Tracks which logs to keep: those of the control nodes in the roster, in their current generations.
//!
//! Claims about an origin in a message are never trusted. Only the roster and the authenticated links
//! determine which nodes and generations exist. Otherwise, one false generation could make a log expire.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId};

/// The maximum number of control nodes that are tracked, which exceeds any supported cluster size. Further
/// nodes in a roster are ignored.
pub const NODES_MAX: usize = 512;
/// How long the metadata log of a removed node is kept. After this time, the log has been replicated to every
/// node that it will reach, and the live nodes have taken over its records.
pub const REMOVED_KEPT: Duration = Duration::from_secs(600);
/// After a node restarts, the logs of its earlier processes are kept for this long. By then the new process
/// has rewritten the node's records in its own log.
pub const SUPERSEDED_KEPT: Duration = Duration::from_secs(60);

/// The generation and removal state of one control node.
#[derive(Debug)]
struct Member {
    generation: Generation,
    /// When this node first learned of the member's current `generation`.
    since: Instant,
    removed_at: Option<Instant>,
}

/// Whether a control node's metadata log is still kept. This depends on the state of the node that wrote the
/// log, which is called its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retention {
    /// The log is retained, because the node that writes it is in the roster and has not restarted since.
    Present,
    /// The node that wrote the log has restarted or was removed. Other nodes take over the log's records, and
    /// the log is dropped at `until`.
    Orphan { since: Instant, until: Instant },
    /// The node that wrote the log is unknown: neither the roster nor a link has reported that node, or that
    /// generation of it.
    Unknown,
    /// The control node that wrote the log has restarted or was removed, and the log's retention period has
    /// expired.
    Gone,
}

#[derive(Debug)]
pub(crate) struct Origins {
    own: Boot,
    members: SortedMap<NodeId, Member>,
    live: BTreeSet<NodeId>,
    /// Whether the caller has supplied a roster yet.
    has_roster: bool,
}

impl Origins {
    pub(crate) fn new(now: Instant, own: Boot) -> Self {
        let member = Member { generation: own.generation, since: now, removed_at: None };
        let members = SortedMap::from([(own.node.clone(), member)]);
        Self { live: BTreeSet::from([own.node.clone()]), own, members, has_roster: false }
    }

    pub(crate) fn set_roster(&mut self, now: Instant, known: &[Boot], live: &[NodeId]) {
        self.has_roster = true;
        let known: SortedMap<&NodeId, Generation> =
            known.iter().map(|boot| (&boot.node, boot.generation)).take(NODES_MAX - 1).collect();
        for (node, member) in &mut self.members {
            if *node != self.own.node && !known.contains_key(node) {
                member.removed_at.get_or_insert(now);
            }
        }
        for (node, generation) in known {
            self.observe(now, node, generation);
        }
        let present = |node: &&NodeId| self.members.get(*node).is_some_and(|one| one.removed_at.is_none());
        self.live = live.iter().filter(present).chain([&self.own.node]).cloned().collect();
    }

    /// Records the generation of a peer that has just connected. A peer that is not in the roster is ignored.
    pub(crate) fn handle_link(&mut self, now: Instant, boot: &Boot) {
        if self.is_member(&boot.node) {
            self.observe(now, &boot.node, boot.generation);
        }
    }

    fn observe(&mut self, now: Instant, node: &NodeId, generation: Generation) {
        if *node == self.own.node {
            return;
        }
        // The limit is doubled to leave space for recently removed nodes. Only extreme roster churn reaches
        // it.
        if self.members.len() >= 2 * NODES_MAX && !self.members.contains_key(node) {
            return;
        }
        let first = Member { generation, since: now, removed_at: None };
        let member = self.members.entry(node.clone()).or_insert(first);
        member.removed_at = None;
        if generation > member.generation {
            (member.generation, member.since) = (generation, now);
        }
    }

    /// Forgets the removed nodes whose retention period, `REMOVED_KEPT`, has passed.
    pub(crate) fn forget(&mut self, now: Instant) {
        let kept = |at: Instant| now < at + REMOVED_KEPT;
        self.members.retain(|_, member| member.removed_at.is_none_or(kept));
    }

    /// Returns whether `node` is in the roster.
    pub(crate) fn is_member(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.removed_at.is_none())
    }

    /// Returns whether the roster has no other node.
    pub(crate) fn is_alone(&self) -> bool {
        self.members.iter().all(|(node, one)| *node == self.own.node || one.removed_at.is_some())
    }

    /// Returns whether the roster has exactly one other node.
    pub(crate) fn is_pair(&self) -> bool {
        self.members.values().filter(|member| member.removed_at.is_none()).take(3).count() == 2
    }

    pub(crate) fn has_roster(&self) -> bool {
        self.has_roster
    }

    /// Returns whether `nodes` is more than half of the roster.
    pub(crate) fn is_majority(&self, nodes: usize) -> bool {
        nodes * 2 > self.members.values().filter(|member| member.removed_at.is_none()).count()
    }

    pub(crate) fn live(&self) -> &BTreeSet<NodeId> {
        &self.live
    }

    pub(crate) fn retention(&self, now: Instant, origin: &Boot) -> Retention {
        let Some(member) = self.members.get(&origin.node) else { return Retention::Unknown };
        if origin.generation > member.generation {
            return Retention::Unknown;
        }
        let superseded = (origin.generation < member.generation).then_some((member.since, SUPERSEDED_KEPT));
        let removed = member.removed_at.map(|at| (at, REMOVED_KEPT));
        match superseded.or(removed) {
            None => Retention::Present,
            Some((since, kept)) if now < since + kept => Retention::Orphan { since, until: since + kept },
            Some(_) => Retention::Gone,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(name: &str, generation: u64) -> Boot {
        Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(generation) }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn logs_follow_the_roster_and_expire_after_their_retention() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut origins = Origins::new(start, boot("a", 5));
        assert_eq!(origins.retention(start, &boot("b", 1)), Retention::Unknown);
        origins.handle_link(start, &boot("b", 1));
        assert_eq!(
            origins.retention(start, &boot("b", 1)),
            Retention::Unknown,
            "a link alone must not add a node"
        );
        origins.set_roster(start, &[boot("b", 1)], &[boot("b", 1).node, boot("x", 1).node]);
        assert_eq!(origins.retention(start, &boot("b", 1)), Retention::Present);
        assert_eq!(
            origins.retention(start, &boot("b", 2)),
            Retention::Unknown,
            "a newer generation must come from the roster or a link"
        );
        assert_eq!(origins.live().len(), 2);
        origins.handle_link(at(1), &boot("b", 2));
        assert_eq!(
            origins.retention(at(1), &boot("b", 1)),
            Retention::Orphan { since: at(1), until: at(61) }
        );
        assert_eq!(origins.retention(at(61), &boot("b", 1)), Retention::Gone);
        origins.set_roster(at(70), &[], &[]);
        assert_eq!(
            origins.retention(at(669), &boot("b", 2)),
            Retention::Orphan { since: at(70), until: at(670) }
        );
        assert!(origins.is_alone() && !origins.is_member(&boot("b", 2).node));
        origins.forget(at(670));
        assert_eq!(origins.retention(at(670), &boot("b", 2)), Retention::Unknown);
        assert_eq!(origins.retention(at(670), &boot("a", 5)), Retention::Present);
        assert_eq!(origins.retention(at(670), &boot("a", 4)), Retention::Gone);
    }
}
