//! Network conditions: their effects, and the machines that they apply to.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// The effect of a network fault on the datagrams that it applies to.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Effect {
    /// Drops every datagram.
    Cut,
    /// Drops a percentage of the datagrams.
    Loss {
        /// The percentage of datagrams to drop.
        percent: u8,
    },
    /// Delivers a percentage of the datagrams twice.
    Duplicate {
        /// The percentage of datagrams to duplicate.
        percent: u8,
    },
    /// Delays a percentage of the datagrams, so that later ones overtake them.
    Reorder {
        /// The percentage of datagrams to delay.
        percent: u8,
        /// The maximum extra delay of a reordered datagram.
        by: Duration,
    },
    /// Delays every datagram by `by` plus a random jitter.
    Delay {
        /// The minimum delay that is added to each datagram.
        by: Duration,
        /// The maximum random delay on top of `by`.
        jitter: Duration,
    },
}

/// An effect on the datagrams from the machines in `from` to those in `to`, and in the opposite direction too
/// if `both_ways` is set.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Condition {
    pub(crate) effect: Effect,
    pub(crate) from: BTreeSet<IpAddr>,
    pub(crate) to: BTreeSet<IpAddr>,
    pub(crate) both_ways: bool,
}

impl Condition {
    pub(crate) fn applies_to(&self, from: IpAddr, to: IpAddr) -> bool {
        (self.from.contains(&from) && self.to.contains(&to))
            || (self.both_ways && self.from.contains(&to) && self.to.contains(&from))
    }
}

/// The decision on whether and when one datagram is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delivery {
    /// The delay until the datagram arrives, or `None` if it is dropped.
    pub(crate) delay: Option<Duration>,
    /// The delay until a duplicate of the datagram arrives, if there is one.
    pub(crate) duplicate_delay: Option<Duration>,
}

/// Minimum and maximum latency of a datagram without faults.
const BASE_LATENCY: (Duration, Duration) = (Duration::from_micros(500), Duration::from_micros(2_000));

/// Decides whether and when one datagram is delivered. Draws random numbers for each condition that applies,
/// in iteration order.
pub(crate) fn plan_delivery<'a>(
    conditions: impl Iterator<Item = &'a Condition>,
    from: IpAddr,
    to: IpAddr,
    random: &mut fastrand::Rng,
) -> Delivery {
    let mut delay = between(BASE_LATENCY.0, BASE_LATENCY.1, random);
    let (mut lost, mut again) = (false, None);
    for condition in conditions.filter(|condition| condition.applies_to(from, to)) {
        match condition.effect {
            Effect::Cut => lost = true,
            Effect::Loss { percent } => lost |= happens(percent, random),
            Effect::Duplicate { percent } => {
                if happens(percent, random) {
                    again = Some(between(Duration::ZERO, Duration::from_millis(50), random));
                }
            }
            Effect::Reorder { percent, by } => {
                if happens(percent, random) {
                    delay += between(Duration::ZERO, by, random);
                }
            }
            Effect::Delay { by, jitter } => delay += between(by, by + jitter, random),
        }
    }
    if lost {
        return Delivery { delay: None, duplicate_delay: None };
    }
    Delivery { delay: Some(delay), duplicate_delay: again.map(|more| delay + more) }
}

fn happens(percent: u8, random: &mut fastrand::Rng) -> bool {
    random.u8(..100) < percent
}

fn between(least: Duration, most: Duration, random: &mut fastrand::Rng) -> Duration {
    let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    Duration::from_micros(random.u64(micros(least)..=micros(most).max(micros(least))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn condition(effect: Effect, from: u8, to: u8, both_ways: bool) -> Condition {
        Condition { effect, from: [ip(from)].into(), to: [ip(to)].into(), both_ways }
    }

    #[test]
    fn one_way_cut_does_not_affect_the_opposite_direction() {
        let mut random = fastrand::Rng::with_seed(1);
        let cut = [condition(Effect::Cut, 1, 2, false)];
        assert_eq!(plan_delivery(cut.iter(), ip(1), ip(2), &mut random).delay, None);
        assert!(plan_delivery(cut.iter(), ip(2), ip(1), &mut random).delay.is_some());
        assert!(plan_delivery(cut.iter(), ip(1), ip(3), &mut random).delay.is_some());
        let cut = [condition(Effect::Cut, 1, 2, true)];
        assert_eq!(plan_delivery(cut.iter(), ip(2), ip(1), &mut random).delay, None);
    }

    #[test]
    fn loss_rate_is_close_to_the_percentage() {
        let mut random = fastrand::Rng::with_seed(1);
        let lossy = [condition(Effect::Loss { percent: 20 }, 1, 2, false)];
        let lost =
            (0..1_000).filter(|_| plan_delivery(lossy.iter(), ip(1), ip(2), &mut random).delay.is_none());
        assert!((150..250).contains(&lost.count()));
    }

    #[test]
    fn delays_add_up() {
        let mut random = fastrand::Rng::with_seed(1);
        let by = Duration::from_millis(100);
        let slow = condition(Effect::Delay { by, jitter: Duration::ZERO }, 1, 2, true);
        let both = [slow.clone(), slow];
        assert!(plan_delivery(both.iter(), ip(1), ip(2), &mut random).delay > Some(2 * by));
    }
}
