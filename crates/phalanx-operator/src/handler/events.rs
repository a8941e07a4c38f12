//! Paginated event queries, which return past events or wait for the next one.

use std::collections::VecDeque;
use std::time::Duration;

use phalanx::{ClusterEvent, ClusterEvents, NumberedEvent, SystemWallClock, WallClock};
use tokio::time::timeout;

use crate::limits::PAGE_BYTES_MAX;
use crate::page::encoded_bytes;
use crate::poll_now::poll_now;
use crate::{EventKind, EventPage, EventsAsked, Operated, ToldEvent, convert};

/// The longest time that a request waits for a new event.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl Operated {
    /// Converts an event to its protocol form. A task-stopped event includes the exit status that the worker
    /// reported.
    pub(crate) fn convert_event(&self, event: NumberedEvent) -> ToldEvent {
        let exit_status = match (self, &event.event) {
            (Self::Control(control), ClusterEvent::TaskStopped { worker, task, .. }) => {
                control.task_ending(worker, task)
            }
            _ => None,
        };
        convert::event(event, exit_status)
    }

    /// Returns the page of events that the query selects.
    pub(crate) async fn event_page(&self, query: EventsAsked) -> EventPage {
        let mut page = Page::new(query, SystemWallClock.unix_ms());
        let mut events = self.subscribe(Some(query.after));
        page.drain_ready(self, &mut events).await;
        if page.events.is_empty() && query.wait_ms > 0 {
            let wait = Duration::from_millis(query.wait_ms.into()).min(WAIT_MAX);
            if let Ok(Some(next)) = timeout(wait, events.next_numbered()).await {
                page.add(self.convert_event(next));
                page.drain_ready(self, &mut events).await;
            }
        }
        let more = page.is_full();
        EventPage { node: self.boot().clone(), events: page.events.into(), through: page.through, more }
    }
}

/// An event page that is being filled.
struct Page {
    query: EventsAsked,
    /// The start of the requested time window. Earlier events are skipped.
    from_unix_ms: u64,
    events: VecDeque<ToldEvent>,
    bytes: usize,
    through: u64,
    /// A pending notice of lost events, of the kind `Missed` or `Gap`. The notice is added to the page only
    /// together with the event that follows it.
    missed: Option<ToldEvent>,
}

impl Page {
    fn new(query: EventsAsked, unix_ms: u64) -> Self {
        let from_unix_ms = query.within_ms.map_or(0, |within| unix_ms.saturating_sub(within));
        let (events, through) = (VecDeque::new(), query.after);
        Self { query, from_unix_ms, events, bytes: 0, through, missed: None }
    }

    /// Returns whether the page has reached its size limit. A query for the newest events never fills its
    /// page, because it must scan to the end.
    fn is_full(&self) -> bool {
        self.query.newest.is_none() && self.bytes >= PAGE_BYTES_MAX
    }

    async fn drain_ready(&mut self, node: &Operated, events: &mut ClusterEvents) {
        while !self.is_full()
            && let Some(Some(next)) = poll_now(events.next_numbered()).await
        {
            self.add(node.convert_event(next));
        }
    }

    fn add(&mut self, event: ToldEvent) {
        if matches!(event.kind, EventKind::Missed { .. } | EventKind::Gap { .. }) {
            // Send the marker with the next event. `through` does not advance, so until then each query finds
            // the marker again.
            self.missed = Some(event);
            return;
        }
        self.through = event.number;
        let missed = self.missed.take();
        if self.events.is_empty() && event.unix_ms < self.from_unix_ms {
            return;
        }
        // The marker has no time of its own, and must not sort after the event that follows it.
        let missed = missed.map(|missed| ToldEvent { unix_ms: event.unix_ms, ..missed });
        for event in missed.into_iter().chain([event]) {
            self.bytes += encoded_bytes(&event);
            self.events.push_back(event);
        }
        let newest =
            self.query.newest.map_or(usize::MAX, |newest| usize::try_from(newest).unwrap_or(usize::MAX));
        while self.events.len() > newest || (self.bytes > PAGE_BYTES_MAX && self.query.newest.is_some()) {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= encoded_bytes(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u64, unix_ms: u64) -> ToldEvent {
        ToldEvent { number, unix_ms, kind: EventKind::PartitionEnded }
    }

    fn numbers(query: EventsAsked, events: &[ToldEvent]) -> (Vec<u64>, u64) {
        let mut page = Page::new(query, 1_000);
        events.iter().cloned().for_each(|event| page.add(event));
        (page.events.iter().map(|event| event.number).collect(), page.through)
    }

    #[test]
    fn page_contains_the_requested_events() {
        let missed = ToldEvent { number: 1, unix_ms: 1_000, kind: EventKind::Missed { count: 9 } };
        let events = [missed, at(2, 100), at(3, 900), at(4, 850), at(5, 990)];
        assert_eq!(numbers(EventsAsked::default(), &events), (vec![1, 2, 3, 4, 5], 5));
        let within = EventsAsked { within_ms: Some(120), ..EventsAsked::default() };
        assert_eq!(
            numbers(within, &events),
            (vec![3, 4, 5], 5),
            "a clock that jumps back must not hide events"
        );
        let newest = EventsAsked { newest: Some(2), ..EventsAsked::default() };
        assert_eq!(numbers(newest, &events), (vec![4, 5], 5));
        let none = EventsAsked { newest: Some(0), after: 1, ..EventsAsked::default() };
        assert_eq!(numbers(none, &events), (vec![], 5), "an empty page still returns a cursor");
        assert_eq!(
            numbers(EventsAsked::default(), &events[..1]),
            (vec![], 0),
            "a gap marker waits for the next event"
        );
    }

    #[test]
    fn page_size_is_bounded_for_any_query() {
        let from = phalanx::NodeId::new("a").unwrap();
        let payload = bytes::Bytes::from(vec![0; 60_000]);
        let large = |number| ToldEvent {
            number,
            unix_ms: 1,
            kind: EventKind::User { from: from.clone(), name: "n".into(), payload: payload.clone() },
        };
        let mut page = Page::new(EventsAsked::default(), 1_000);
        let taken = (1..).take_while(|number| {
            page.add(large(*number));
            !page.is_full()
        });
        assert_eq!(taken.count(), PAGE_BYTES_MAX / 60_000);
        let mut page = Page::new(EventsAsked { newest: Some(50), ..EventsAsked::default() }, 1_000);
        (1..=100).for_each(|number| page.add(large(number)));
        assert!(page.bytes <= PAGE_BYTES_MAX && page.events.back().unwrap().number == 100);
    }
}
