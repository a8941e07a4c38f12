//! Deduplication of events that several nodes report, such as a control node going down.
//!
//! Events are not compared by time, because clocks differ and an event can recur. Instead, a node's nth
//! report of an event counts as the nth occurrence. That report is shown unless another node has already
//! reported the event n times.

use std::collections::VecDeque;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use phalanx::Boot;
use phalanx_base::sorted::SortedMap;

use super::event::event_name;
use crate::EventKind;

/// The maximum number of distinct events that are tracked: about as many as a few nodes retain.
const TRACKED_MAX: usize = 65_536;

/// A filter that drops duplicates when several nodes report the same event. For each event, it counts how
/// many times each node has reported it and how many times it has been shown.
#[derive(Default)]
pub struct Deduplicator {
    events: SortedMap<String, Occurrences>,
    order: VecDeque<String>,
}

phalanx_base::opaque_debug!(Deduplicator);

#[derive(Default)]
struct Occurrences {
    shown: u32,
    reports: Vec<(Boot, u32)>,
}

impl Deduplicator {
    /// Records that the node `by` reported an event. Returns `true` if the report is a duplicate, because
    /// another node has already reported the same event.
    pub fn is_duplicate(&mut self, by: &Boot, kind: &EventKind) -> bool {
        let Some(event_key) = dedup_key(kind) else { return false };
        if !self.events.contains_key(&event_key) {
            self.order.push_back(event_key.clone());
            if self.order.len() > TRACKED_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.events.remove(&oldest);
            }
        }
        let occurrences = self.events.entry(event_key).or_default();
        let at = occurrences.reports.iter().position(|(reporter, _)| reporter == by).unwrap_or_else(|| {
            occurrences.reports.push((by.clone(), 0));
            occurrences.reports.len() - 1
        });
        let times = &mut occurrences.reports[at].1;
        *times += 1;
        let is_duplicate = *times <= occurrences.shown;
        occurrences.shown = occurrences.shown.max(*times);
        is_duplicate
    }
}

/// Returns the deduplication key of an event, or `None` if only one node can report it.
fn dedup_key(kind: &EventKind) -> Option<String> {
    let about = match kind {
        EventKind::Joined { node, .. }
        | EventKind::Up(node)
        | EventKind::Suspect(node)
        | EventKind::Down(node)
        | EventKind::Left(node)
        | EventKind::Removed(node) => node.to_string(),
        EventKind::RosterUpdated { version } => version.to_string(),
        EventKind::PartitionSuspected { away } => {
            away.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(" ")
        }
        EventKind::User { from, name, payload } => {
            let mut hasher = DefaultHasher::new();
            payload.hash(&mut hasher);
            format!("{from} {} {name}", hasher.finish())
        }
        // The next control node that hosts the worker reports these events too.
        EventKind::TaskStarted(task) | EventKind::TaskStopped { task, .. } => task.task.clone(),
        EventKind::Expelled
        | EventKind::PartitionOccurred
        | EventKind::PartitionHealed
        | EventKind::PartitionEnded
        | EventKind::Worker { .. }
        | EventKind::Labelled { .. }
        | EventKind::Redelivered { .. }
        | EventKind::MassFailure { .. }
        | EventKind::MassFailureEnded
        | EventKind::Missed { .. }
        | EventKind::Gap { .. }
        | EventKind::Job { .. } => return None,
    };
    Some(format!("{} {about}", event_name(kind)))
}

#[cfg(test)]
mod tests {
    use phalanx::Generation;

    use super::*;

    fn boot(name: &str, generation: u64) -> Boot {
        Boot { node: name.parse().unwrap(), generation: Generation::from_u64(generation) }
    }

    #[test]
    fn event_reported_by_several_nodes_is_shown_once_per_occurrence() {
        let (mut deduplicator, down) = (Deduplicator::default(), EventKind::Down(boot("c", 1)));
        let mut shown = |by: &str| !deduplicator.is_duplicate(&boot(by, 1), &down);
        assert!(shown("a") && !shown("b"));
        assert!(shown("b"), "the node went down again");
        assert!(!shown("a") && !shown("d") && !shown("d"));
        assert!(shown("d"));
    }

    #[test]
    fn only_the_same_event_is_a_duplicate() {
        let mut deduplicator = Deduplicator::default();
        let mut is_duplicate = |by: Boot, kind: EventKind| deduplicator.is_duplicate(&by, &kind);
        assert!(!is_duplicate(boot("a", 1), EventKind::Joined { node: boot("c", 1), address: None }));
        assert!(!is_duplicate(boot("b", 1), EventKind::Joined { node: boot("c", 2), address: None }));
        assert!(!is_duplicate(boot("b", 1), EventKind::Up(boot("c", 1))));
        let address = Some("10.0.0.2:7000".parse().unwrap());
        assert!(is_duplicate(boot("b", 2), EventKind::Joined { node: boot("c", 1), address }));
        for by in ["a", "b"] {
            assert!(
                !is_duplicate(boot(by, 1), EventKind::PartitionOccurred),
                "each node reports its own loss of majority"
            );
        }
    }

    #[test]
    fn tracked_events_are_bounded() {
        let mut deduplicator = Deduplicator::default();
        for version in 0..TRACKED_MAX as u64 + 5 {
            deduplicator.is_duplicate(&boot("a", 1), &EventKind::RosterUpdated { version });
        }
        assert_eq!((deduplicator.events.len(), deduplicator.order.len()), (TRACKED_MAX, TRACKED_MAX));
    }
}
