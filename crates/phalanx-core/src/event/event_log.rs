//! A bounded log of a node's latest events. Events are numbered, so that a subscriber can resume and detect
//! what it missed.
//!
//! All subscribers share one ring buffer instead of having a queue each. This bounds memory however slow they
//! are, and lets a subscriber that reconnects catch up.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::Generation;
use phalanx_base::sorted::SortedMap;
use phalanx_membership::MemberEvent;
use phalanx_node_core::WallClock;
use phalanx_node_core::internal::EventSink;
use phalanx_supervision::{InstanceState, JobEvent, JobName};
use tokio::sync::watch;

use super::events::{ClusterEvent, ClusterEvents, NumberedEvent};

/// The maximum number of buffered events: a few for every worker of a large control node.
const EVENTS_MAX: usize = 16_384;

/// The maximum total size of the buffered application-defined events.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// The number of event numbers that are reserved per millisecond.
///
/// A node's first event number is its start time in milliseconds multiplied by this. So numbers can repeat
/// after a restart only if the node averaged more than this many events per millisecond. Until the year 2255,
/// the numbers stay below 2^53, up to which JSON numbers are exact.
const NUMBERS_PER_MS: u64 = 1_000;

/// The maximum number of jobs with a failure count. Then all counts restart, which forgets removed jobs.
const FAILED_JOBS_MAX: usize = 10_000;

/// The log of a node's latest events. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EventLog(Arc<Inner>);

struct Inner {
    ring: Mutex<Ring>,
    /// The number of the latest event. Subscribers wait on it for new events and for the log to close.
    last: watch::Sender<u64>,
    wall_clock: Arc<dyn WallClock>,
}

struct Ring {
    events: VecDeque<NumberedEvent>,
    payload_bytes: usize,
    /// The event number just before the first one that this node issued since it started.
    floor: u64,
    last: u64,
    is_closed: bool,
    counts: EventCounts,
}

/// Counters of selected events since the node started, for metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct EventCounts {
    /// How often a control node was suspected of failure.
    pub(crate) suspicions: u64,
    /// The number of task events that were delivered twice.
    pub(crate) redelivered: u64,
    /// The number of attempts of job instances that were started.
    pub(crate) attempts: u64,
    /// The number of failed attempts of each job.
    pub(crate) failures: SortedMap<JobName, u64>,
}

impl EventCounts {
    fn note(&mut self, event: &ClusterEvent) {
        match event {
            ClusterEvent::Member(MemberEvent::Suspect(_)) => self.suspicions += 1,
            ClusterEvent::Redelivered { count } => self.redelivered += count,
            ClusterEvent::Job(JobEvent::InstanceChanged { to: InstanceState::Starting, .. }) => {
                self.attempts += 1;
            }
            ClusterEvent::Job(JobEvent::InstanceChanged { tag, to: InstanceState::Failed, .. }) => {
                if self.failures.len() >= FAILED_JOBS_MAX {
                    self.failures.clear();
                }
                *self.failures.entry(tag.job.clone()).or_default() += 1;
            }
            _ => {}
        }
    }
}

/// The result of reading the next event from the log.
pub(crate) enum Read {
    Event(NumberedEvent),
    /// The subscriber has read all events so far.
    Empty,
    /// The log is closed, and the subscriber has read all events.
    Closed,
}

impl EventLog {
    /// Creates the log for one run of a node. Its event numbers are higher than those of all earlier runs.
    pub(crate) fn new(generation: Generation, wall_clock: Arc<dyn WallClock>) -> Self {
        let floor = generation.unix_ms().saturating_mul(NUMBERS_PER_MS);
        let events = VecDeque::new();
        let counts = EventCounts::default();
        let ring = Ring { events, payload_bytes: 0, floor, last: floor, is_closed: false, counts };
        Self(Arc::new(Inner { ring: Mutex::new(ring), last: watch::channel(floor).0, wall_clock }))
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.0.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn push(&self, event: ClusterEvent) {
        let unix_ms = self.0.wall_clock.unix_ms();
        let number = {
            let mut ring = self.ring();
            ring.last += 1;
            let number = ring.last;
            ring.payload_bytes += event.payload_bytes();
            ring.counts.note(&event);
            // Evict first: one event beyond the limit would double the buffer's capacity for good.
            while ring.events.len() >= EVENTS_MAX || ring.payload_bytes > PAYLOAD_BYTES_MAX {
                let Some(oldest) = ring.events.pop_front() else { break };
                ring.payload_bytes -= oldest.event.payload_bytes();
            }
            ring.events.push_back(NumberedEvent { number, unix_ms, event });
            number
        };
        self.0.last.send_replace(number);
    }

    /// Returns a sink that records named events as [`ClusterEvent::User`].
    pub(crate) fn sink(&self) -> EventSink {
        let log = self.clone();
        Arc::new(move |from, name, payload| log.push(ClusterEvent::User { from, name, payload }))
    }

    /// Returns the event counters.
    pub(crate) fn counts(&self) -> EventCounts {
        self.ring().counts.clone()
    }

    /// Marks the log as closed, so that subscribers end after the last event.
    pub(crate) fn close(&self) {
        self.ring().is_closed = true;
        // Wake the subscribers.
        self.0.last.send_modify(|_| {});
    }

    /// Subscribes to future events.
    pub(crate) fn subscribe(&self) -> ClusterEvents {
        let last = self.ring().last;
        ClusterEvents::new(self.clone(), self.0.last.subscribe(), last)
    }

    /// Subscribes to the events after `number`. If some of them may be missing, the first event is a notice
    /// of lost events.
    pub(crate) fn subscribe_since(&self, number: u64) -> ClusterEvents {
        ClusterEvents::new(self.clone(), self.0.last.subscribe(), number)
    }

    /// Returns the event that follows number `after`. If that event is no longer in the log, or `after` is
    /// unknown, returns a notice of lost events instead.
    pub(crate) fn read(&self, after: u64) -> Read {
        let ring = self.ring();
        let unix_ms = self.0.wall_clock.unix_ms();
        let oldest = ring.events.front().map_or(ring.last + 1, |event| event.number);
        if after > ring.last || (after < ring.floor && after > 0) {
            // The number was issued before a restart, or by another node.
            let event = ClusterEvent::Gap { after };
            return Read::Event(NumberedEvent { number: oldest - 1, unix_ms, event });
        }
        let after = after.max(ring.floor);
        if after + 1 < oldest {
            let event = ClusterEvent::Missed { count: oldest - 1 - after };
            return Read::Event(NumberedEvent { number: oldest - 1, unix_ms, event });
        }
        let at = usize::try_from(after + 1 - oldest).unwrap_or(usize::MAX);
        match ring.events.get(at) {
            Some(event) => Read::Event(event.clone()),
            None if ring.is_closed => Read::Closed,
            None => Read::Empty,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use phalanx_base::NodeId;

    struct FixedClock;

    impl WallClock for FixedClock {
        fn unix_ms(&self) -> u64 {
            43_200_000
        }
    }

    fn log(boot_ms: u64) -> EventLog {
        EventLog::new(Generation::next(boot_ms, None, 7), Arc::new(FixedClock))
    }

    fn user(bytes: usize) -> ClusterEvent {
        let from = NodeId::new("a").unwrap();
        ClusterEvent::User { from, name: "n".into(), payload: Bytes::from(vec![0; bytes]) }
    }

    async fn next(events: &mut ClusterEvents) -> NumberedEvent {
        events.next_numbered().await.unwrap()
    }

    #[tokio::test]
    async fn subscriber_resumes_from_an_event_number() {
        let log = log(5);
        let mut from_now = log.subscribe();
        for bytes in 0..3 {
            log.push(user(bytes));
        }
        let first = next(&mut from_now).await;
        assert_eq!((first.number, first.event), (5_001, user(0)));
        let mut again = log.subscribe_since(first.number);
        assert_eq!(next(&mut again).await.event, user(1));
        log.close();
        assert_eq!(next(&mut again).await.event, user(2));
        assert_eq!(again.next_numbered().await, None);
        assert_eq!(
            next(&mut log.subscribe_since(0)).await.event,
            user(0),
            "0 subscribes to all buffered events"
        );
    }

    #[tokio::test]
    async fn slow_subscriber_learns_how_many_events_it_missed() {
        let log = log(5);
        let mut events = log.subscribe();
        for _ in 0..EVENTS_MAX + 3 {
            log.push(user(0));
        }
        assert_eq!(next(&mut events).await.event, ClusterEvent::Missed { count: 3 });
        assert_eq!(next(&mut events).await.number, 5_004);
        for _ in 0..300 {
            log.push(user(64 << 10));
        }
        assert!(
            matches!(next(&mut events).await.event, ClusterEvent::Missed { .. }),
            "bytes are bounded too"
        );
        assert!(log.ring().payload_bytes <= PAYLOAD_BYTES_MAX);
    }

    #[test]
    fn full_log_does_not_grow_its_buffer() {
        let log = log(5);
        (0..EVENTS_MAX).for_each(|_| log.push(user(0)));
        let capacity = log.ring().events.capacity();
        log.push(user(0));
        let ring = log.ring();
        assert_eq!((ring.events.len(), ring.events.capacity()), (EVENTS_MAX, capacity));
    }

    #[tokio::test]
    async fn number_from_another_boot_yields_a_gap() {
        let earlier = log(5);
        let later = log(9);
        earlier.push(user(1));
        later.push(user(2));
        for (log, after, number, event) in
            [(&later, 5_001, 9_000, user(2)), (&earlier, 9_001, 5_000, user(1))]
        {
            let mut events = log.subscribe_since(after);
            let gap = next(&mut events).await;
            assert_eq!((gap.number, gap.event), (number, ClusterEvent::Gap { after }));
            assert_eq!(next(&mut events).await.event, event);
        }
    }
}
