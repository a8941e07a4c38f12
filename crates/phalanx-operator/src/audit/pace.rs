//! Rate limiting for the audit log: similar events beyond a limit share one line per second. The caller
//! supplies the time.

use std::collections::BTreeMap;

use super::entry::Deed;

/// How many events with the same key get their own line in one second.
const OWN_LINES: u32 = 20;

/// The maximum number of keys that are tracked. Beyond it, all counters are reset.
const KINDS_MAX: usize = 1_024;

/// The operator, origin and action. Only events with the same key share a line.
pub(super) type Kind = (String, String, &'static str);

/// Whether an audit event gets its own line or shares one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// The event gets its own line.
    Own,
    /// The event is the first over the limit, and starts a shared line.
    First,
    /// The event is counted in the existing shared line.
    Shared,
}

/// For each key, the last second in which an event occurred and the number of events in that second.
#[derive(Default)]
pub(super) struct Paces(BTreeMap<Kind, (u64, u32)>);

pub(super) fn kind(deed: &Deed) -> Kind {
    (deed.who.clone(), deed.from.clone(), deed.action)
}

impl Paces {
    pub(super) fn take(&mut self, unix_ms: u64, kind: &Kind) -> Pace {
        let second = unix_ms / 1_000;
        if self.0.len() >= KINDS_MAX && !self.0.contains_key(kind) {
            self.0.clear();
        }
        let (begun, count) = self.0.entry(kind.clone()).or_insert((second, 0));
        if *begun != second {
            (*begun, *count) = (second, 0);
        }
        *count = count.saturating_add(1);
        match (*count).cmp(&(OWN_LINES + 1)) {
            std::cmp::Ordering::Less => Pace::Own,
            std::cmp::Ordering::Equal => Pace::First,
            std::cmp::Ordering::Greater => Pace::Shared,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_too_fast_shares_a_line() {
        let (mut paces, one, other) =
            (Paces::default(), ("a".into(), "b".into(), "c"), ("a".into(), "b".into(), "d"));
        for _ in 0..OWN_LINES {
            assert_eq!(paces.take(5_000, &one), Pace::Own);
        }
        assert_eq!(paces.take(5_999, &one), Pace::First);
        assert_eq!(paces.take(5_999, &one), Pace::Shared);
        assert_eq!(paces.take(5_999, &other), Pace::Own);
        assert_eq!(paces.take(6_000, &one), Pace::Own);
        for number in 0..2 * KINDS_MAX {
            paces.take(6_000, &(number.to_string(), String::new(), "c"));
        }
        assert!(paces.0.len() <= KINDS_MAX);
    }
}
