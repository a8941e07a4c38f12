//! Rate limiting for the audit log: similar events beyond a limit share one line per second. The caller
//! supplies the time.

use phalanx_base::sorted::SortedMap;

use super::entry::AuditEvent;

/// How many events with the same key get their own line in one second.
const OWN_LINES_PER_SECOND: u32 = 20;

/// The maximum number of keys that are tracked. Beyond it, all counters are reset.
const KEYS_MAX: usize = 1_024;

/// The key by which audit events are rate limited: the operator, the origin and the action. Only events with
/// the same key are merged into one log line.
pub(super) type RateKey = (String, String, &'static str);

/// Whether an audit event is logged on its own line, or is counted in a summary line because of the rate
/// limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LineKind {
    /// The event gets its own line.
    Own,
    /// The event is the first one over the rate limit. It starts an audit log line that also counts the
    /// similar events that follow.
    FirstShared,
    /// The event is over the rate limit, and is only counted in the audit log line that already summarizes
    /// such events.
    Shared,
}

/// For each key, the last second in which an event occurred and the number of events in that second.
#[derive(Default)]
pub(super) struct RateLimiter(SortedMap<RateKey, (u64, u32)>);

pub(super) fn key(event: &AuditEvent) -> RateKey {
    (event.who.clone(), event.from.clone(), event.action)
}

impl RateLimiter {
    pub(super) fn take(&mut self, unix_ms: u64, rate_key: &RateKey) -> LineKind {
        let second = unix_ms / 1_000;
        if self.0.len() >= KEYS_MAX && !self.0.contains_key(rate_key) {
            self.0.clear();
        }
        let (window, count) = self.0.entry(rate_key.clone()).or_insert((second, 0));
        if *window != second {
            (*window, *count) = (second, 0);
        }
        *count = count.saturating_add(1);
        match (*count).cmp(&(OWN_LINES_PER_SECOND + 1)) {
            std::cmp::Ordering::Less => LineKind::Own,
            std::cmp::Ordering::Equal => LineKind::FirstShared,
            std::cmp::Ordering::Greater => LineKind::Shared,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_over_the_limit_share_a_line() {
        let (mut limiter, one, other) =
            (RateLimiter::default(), ("a".into(), "b".into(), "c"), ("a".into(), "b".into(), "d"));
        for _ in 0..OWN_LINES_PER_SECOND {
            assert_eq!(limiter.take(5_000, &one), LineKind::Own);
        }
        assert_eq!(limiter.take(5_999, &one), LineKind::FirstShared);
        assert_eq!(limiter.take(5_999, &one), LineKind::Shared);
        assert_eq!(limiter.take(5_999, &other), LineKind::Own);
        assert_eq!(limiter.take(6_000, &one), LineKind::Own);
        for number in 0..2 * KEYS_MAX {
            limiter.take(6_000, &(number.to_string(), String::new(), "c"));
        }
        assert!(limiter.0.len() <= KEYS_MAX);
    }
}
