//! Merges the events of several nodes by time, while preserving each node's own order.

use std::collections::VecDeque;
use std::time::Duration;

use phalanx::Boot;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::{EventKind, ToldEvent};

/// How long live events are buffered so that they can be sorted.
const REORDER_WINDOW: Duration = Duration::from_millis(100);

/// A streaming merge of the events of several nodes into time order.
#[derive(Default)]
pub struct Merge(Vec<Source>);

phalanx_base::opaque_debug!(Merge);

struct Source {
    waiting: VecDeque<ToldEvent>,
    /// The timestamp of the last event taken from this source. If the source node's clock jumps back, its
    /// later events are sorted as if they had this timestamp.
    unix_ms: u64,
    is_ended: bool,
}

impl Merge {
    /// Adds a source for one node's events, and returns its index.
    pub fn source(&mut self) -> usize {
        self.0.push(Source { waiting: VecDeque::new(), unix_ms: 0, is_ended: false });
        self.0.len() - 1
    }

    /// Appends events from one node to that node's queue. `source` is the queue's index.
    pub fn add(&mut self, source: usize, events: impl IntoIterator<Item = ToldEvent>) {
        self.0[source].waiting.extend(events);
    }

    /// Marks a source as having no more events.
    pub fn end(&mut self, source: usize) {
        self.0[source].is_ended = true;
    }

    /// Returns whether the merge needs more events from this source before it can continue.
    pub fn lacks(&self, source: usize) -> bool {
        self.0[source].waiting.is_empty() && !self.0[source].is_ended
    }

    /// Removes and returns the earliest event, with the index of its source. Returns `None` if more events
    /// must first be fetched from some source, or if all sources are exhausted.
    pub fn take_next(&mut self) -> Option<(usize, ToldEvent)> {
        if (0..self.0.len()).any(|source| self.lacks(source)) {
            return None;
        }
        let heads = self.0.iter().enumerate().filter_map(|(at, source)| Some((source.head_unix_ms()?, at)));
        let (unix_ms, at) = heads.min()?;
        self.0[at].unix_ms = unix_ms;
        Some((at, self.0[at].waiting.pop_front()?))
    }
}

impl Source {
    fn head_unix_ms(&self) -> Option<u64> {
        Some(self.waiting.front()?.unix_ms.max(self.unix_ms))
    }
}

/// A buffer that holds the live events of several nodes briefly, and then yields them in time order.
#[derive(Default)]
pub struct ReorderBuffer {
    merge: Merge,
    /// The node of each source of the merge.
    reporters: Vec<Boot>,
    flush_at: Option<Instant>,
}

phalanx_base::opaque_debug!(ReorderBuffer);

impl ReorderBuffer {
    /// Appends events that one node has reported.
    pub fn add(&mut self, reporter: &Boot, events: Vec<ToldEvent>) {
        if events.is_empty() {
            return;
        }
        self.flush_at.get_or_insert_with(|| Instant::now() + REORDER_WINDOW);
        let source = self.reporters.iter().position(|known| known == reporter).unwrap_or_else(|| {
            self.reporters.push(reporter.clone());
            self.merge.source()
        });
        self.merge.add(source, events);
        self.merge.end(source);
    }

    /// Returns whether no event is buffered.
    pub fn is_empty(&self) -> bool {
        self.flush_at.is_none()
    }

    /// Waits until the buffered events are due. Completes at once if there are none.
    pub fn due(&self) -> Sleep {
        sleep_until(self.flush_at.unwrap_or_else(Instant::now))
    }

    /// Removes all events, and returns them in time order with their reporting nodes.
    pub fn drain(&mut self) -> impl Iterator<Item = (Boot, ToldEvent)> + use<> {
        let Self { mut merge, reporters, .. } = std::mem::take(self);
        std::iter::from_fn(move || {
            merge.take_next().map(|(source, event)| (reporters[source].clone(), event))
        })
    }
}

/// A filter that drops one node's events from before a start time, and lets the later ones through.
pub struct Window {
    from_unix_ms: u64,
    is_open: bool,
    /// A `Missed` or `Gap` notice of lost events that is being held back. It is passed on only if the next
    /// event is inside the time window.
    missed: Option<ToldEvent>,
}

phalanx_base::opaque_debug!(Window);

impl Window {
    /// Creates a window that starts at this time, in milliseconds since the Unix epoch.
    pub fn new(from_unix_ms: u64) -> Self {
        Self { from_unix_ms, is_open: false, missed: None }
    }

    /// Processes the next event, and returns the events to show. The result is empty, or holds just this
    /// event, or holds a held-back notice of lost events followed by this event.
    pub fn take(&mut self, event: ToldEvent) -> impl Iterator<Item = ToldEvent> + use<> {
        let mut missed = None;
        let mut shown = None;
        if matches!(event.kind, EventKind::Missed { .. } | EventKind::Gap { .. }) {
            self.missed = Some(event);
        } else {
            missed = self.missed.take();
            // Once open, the window stays open, so a clock that jumps back hides no events.
            self.is_open |= event.unix_ms >= self.from_unix_ms;
            if self.is_open {
                // The marker has no time of its own.
                missed = missed.map(|missed| ToldEvent { unix_ms: event.unix_ms, ..missed });
                shown = Some(event);
            } else {
                missed = None;
            }
        }
        missed.into_iter().chain(shown)
    }

    /// Ends the stream. Returns the pending notice of lost events, if there is one and the window has no
    /// start time.
    pub fn end(&mut self) -> Option<ToldEvent> {
        self.missed.take().filter(|_| self.from_unix_ms == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(number: u64, unix_ms: u64) -> ToldEvent {
        ToldEvent { number, unix_ms, kind: EventKind::PartitionEnded }
    }

    fn drain(merge: &mut Merge) -> Vec<(usize, u64)> {
        std::iter::from_fn(|| merge.take_next()).map(|(source, event)| (source, event.number)).collect()
    }

    #[test]
    fn events_merge_by_time_and_keep_their_per_node_order() {
        let mut merge = Merge::default();
        let (one, other) = (merge.source(), merge.source());
        // This node's clock jumps back.
        merge.add(one, [event(1, 10), event(2, 50), event(3, 20), event(4, 60)]);
        assert_eq!(drain(&mut merge), [], "the other source may have an earlier event");
        merge.add(other, [event(7, 15), event(8, 55)]);
        assert_eq!(drain(&mut merge), [(0, 1), (1, 7), (0, 2), (0, 3), (1, 8)]);
        assert!(merge.lacks(other) && !merge.lacks(one));
        merge.end(other);
        assert_eq!(drain(&mut merge), [(0, 4)]);
        merge.add(one, [event(5, 0)]);
        merge.end(one);
        assert_eq!(drain(&mut merge), [(0, 5)]);
        assert!(merge.take_next().is_none());
    }

    #[test]
    fn window_stays_open_and_gap_marker_goes_with_the_next_event() {
        let gap = || ToldEvent { number: 1, unix_ms: 99, kind: EventKind::Missed { count: 3 } };
        let shown = |from, events: Vec<ToldEvent>| -> Vec<(u64, u64)> {
            let mut window = Window::new(from);
            let mut shown: Vec<ToldEvent> = events.into_iter().flat_map(|event| window.take(event)).collect();
            shown.extend(window.end());
            shown.into_iter().map(|event| (event.number, event.unix_ms)).collect()
        };
        assert_eq!(shown(0, vec![gap(), event(2, 5)]), [(1, 5), (2, 5)]);
        assert_eq!(shown(0, vec![gap()]), [(1, 99)]);
        assert_eq!(shown(9, vec![gap()]), []);
        assert_eq!(shown(9, vec![gap(), event(2, 5), event(3, 9), event(4, 8)]), [(3, 9), (4, 8)]);
    }
}
