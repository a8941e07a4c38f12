//! Cluster formation. On its first start, a cluster waits for the expected number of control nodes, so that
//! the first node does not take every worker and then hand most of them over.
//!
//! Formation delays only the *first* start of service, and can never stop a running cluster. A node that
//! joins a serving cluster, or has served before, does not give up.
//!
//! This module only makes decisions. `cluster` feeds it the live nodes and acts on the result.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

/// The longest time that a control node waits for the others when an existing cluster restarts. After that,
/// it starts serving with the control nodes that are present.
const REFORM_DEADLINE_MAX: Duration = Duration::from_secs(10);

/// Whether the expected number of control nodes has joined the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Formation {
    /// The node is waiting for more control nodes, and accepts no workers.
    Forming {
        /// The number of live control nodes, including this one.
        seen: usize,
        /// The expected number of control nodes.
        expected: usize,
        /// When the node stops waiting for the expected control nodes. It then reports that it has given up.
        /// If it has been part of a serving cluster before, it instead starts to serve with the nodes that
        /// are present.
        deadline: Instant,
    },
    /// The cluster has formed and is serving. This state is final, even if nodes leave.
    Formed,
    /// The expected control nodes did not join in time. The node accepts no workers unless they join later.
    GaveUp {
        /// The number of live control nodes, including this one.
        seen: usize,
        /// The expected number of control nodes.
        expected: usize,
    },
}

impl Formation {
    /// Returns whether the cluster has formed, so that the node is serving or about to.
    #[must_use]
    pub fn is_formed(self) -> bool {
        matches!(self, Self::Formed)
    }
}

impl fmt::Display for Formation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Formed => f.write_str("formed"),
            Self::Forming { seen, expected, .. } => {
                write!(
                    f,
                    "forming: {seen} of {expected} expected control nodes are here; waiting for the others"
                )
            }
            Self::GaveUp { seen, expected } => write!(
                f,
                "gave up forming: only {seen} of {expected} expected control nodes joined in time; \
                 start the others, check that discovery finds them, or lower the expected number"
            ),
        }
    }
}

/// The state machine that tracks whether enough control nodes have joined to form the cluster. It has no I/O
/// or clock of its own.
#[derive(Debug)]
pub(crate) struct FormationTracker {
    expected: usize,
    deadline: Instant,
    served_before: bool,
    seen: usize,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Formed,
    GaveUp,
}

impl FormationTracker {
    /// Creates the state machine. `served_before` is whether this node has been a member of a serving
    /// cluster.
    pub(crate) fn new(now: Instant, expected: usize, timeout: Duration, served_before: bool) -> Self {
        let timeout = if served_before { timeout.min(REFORM_DEADLINE_MAX) } else { timeout };
        let expected = expected.max(1);
        let state = if expected == 1 { State::Formed } else { State::Waiting };
        Self { expected, deadline: now + timeout, served_before, seen: 1, state }
    }

    /// Records the number of live control nodes, including this one, and whether another one is serving.
    pub(crate) fn handle_seen(&mut self, alive: usize, other_serves: bool) {
        self.seen = alive;
        if alive >= self.expected || other_serves {
            self.state = State::Formed;
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.state == State::Waiting && now >= self.deadline {
            self.state = if self.served_before { State::Formed } else { State::GaveUp };
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        (self.state == State::Waiting).then_some(self.deadline)
    }

    pub(crate) fn formation(&self) -> Formation {
        let (seen, expected) = (self.seen, self.expected);
        match self.state {
            State::Waiting => Formation::Forming { seen, expected, deadline: self.deadline },
            State::Formed => Formation::Formed,
            State::GaveUp => Formation::GaveUp { seen, expected },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn forming(expected: usize, served_before: bool) -> (Instant, FormationTracker) {
        let now = Instant::now();
        (now, FormationTracker::new(now, expected, TIMEOUT, served_before))
    }

    #[tokio::test]
    async fn waits_for_all_expected_nodes_and_reports_progress() {
        let (now, mut forming) = forming(3, false);
        forming.handle_seen(2, false);
        forming.handle_timeout(now + TIMEOUT / 2);
        let formation = forming.formation();
        assert_eq!(formation, Formation::Forming { seen: 2, expected: 3, deadline: now + TIMEOUT });
        assert!(formation.to_string().contains("2 of 3"), "{formation}");
        forming.handle_seen(3, false);
        assert!(forming.formation().is_formed());
        forming.handle_seen(1, false);
        assert!(forming.formation().is_formed(), "a formed cluster must stay formed");
    }

    #[tokio::test]
    async fn gives_up_at_deadline_but_forms_if_nodes_join_later() {
        let (now, mut forming) = forming(3, false);
        forming.handle_seen(2, false);
        forming.handle_timeout(now + TIMEOUT);
        assert_eq!(forming.formation(), Formation::GaveUp { seen: 2, expected: 3 });
        assert_eq!(forming.poll_timeout(), None);
        forming.handle_seen(3, false);
        assert!(forming.formation().is_formed());
    }

    #[tokio::test]
    async fn node_that_joins_serving_cluster_or_served_before_does_not_give_up() {
        let (_, mut newcomer) = forming(3, false);
        newcomer.handle_seen(2, true);
        assert!(newcomer.formation().is_formed());
        let (now, mut returning) = forming(3, true);
        assert_eq!(returning.poll_timeout(), Some(now + REFORM_DEADLINE_MAX));
        returning.handle_timeout(now + REFORM_DEADLINE_MAX);
        assert!(returning.formation().is_formed());
    }

    #[tokio::test]
    async fn single_node_forms_immediately() {
        assert!(forming(0, false).1.formation().is_formed());
        assert!(forming(1, false).1.formation().is_formed());
    }
}
