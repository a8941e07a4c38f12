//! Timing and fan-out settings of the failure detector and the roster, with presets.
//!
//! All control nodes of a cluster should use the same values. A node with a different suspicion timeout
//! declares its peers down sooner or later than they expect.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use crate::wire::{DATAGRAM_BYTES_MAX, DATAGRAM_ENVELOPE_BYTES};

/// Membership settings, which trade failure detection time against network traffic. Start from a preset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The SWIM protocol period. One member is probed in each period.
    pub probe_period: Duration,
    /// How long a direct probe waits for its ack before indirect probes are sent. It must be less than half
    /// of [`Config::probe_period`], so that the indirect probes finish within the period.
    pub probe_rtt: Duration,
    /// The number of members that are asked to probe a member indirectly.
    pub indirect_probes: usize,
    /// The suspicion timeout: how long a suspect has to refute, in a cluster of up to ten nodes. A node with
    /// poor local health multiplies it by up to eight (Lifeguard).
    pub suspicion: Duration,
    /// Whether [`Config::suspicion`] grows with the cluster, by one [`Config::gossip_period`] for each
    /// doubling beyond ten nodes. A suspicion and its refutation take that much longer to reach every member.
    pub suspicion_grows: bool,
    /// How long a member stays suspected before it is declared down, if a lost link indicates that its
    /// process has exited. Such evidence can be forged, so the timeout should span several gossip periods to
    /// give the member time to refute the suspicion. The timeout is capped at [`Config::suspicion`].
    pub suspicion_with_evidence: Duration,
    /// The interval between two rounds of gossip.
    pub gossip_period: Duration,
    /// The number of random members that each round of gossip is sent to.
    pub gossip_fanout: usize,
    /// The interval between announcements to down members, which let the sides of a network partition find
    /// each other again.
    pub announce_down_period: Duration,
    /// How many of the members that are considered down receive an announcement in each round.
    pub announce_down_fanout: usize,
    /// The initial delay before an unanswered announcement is retried. It doubles with each retry, up to
    /// [`Config::ANNOUNCE_BACKOFF_MAX`] times this value.
    pub announce_retry: Duration,
    /// The interval between anti-entropy rounds. In each round, the node sends a digest of its state to one
    /// random live peer and to one peer that is down. It then exchanges its full state with a peer whose
    /// digest differs.
    pub exchange_period: Duration,
    /// How long a member is down before its roster record becomes `Gone`, which changes the ring.
    pub gone_after: Duration,
    /// How long a member is down before its roster record becomes a tombstone, which no longer counts towards
    /// majorities.
    pub autoclean_after: Duration,
    /// How long the failure detector remembers a member that is down.
    pub forget_down_after: Duration,
}

/// The error returned when a membership [`Config`] is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A duration is zero.
    #[error("{field} must be greater than zero")]
    ZeroDuration {
        /// The name of the `Config` field that is zero.
        field: &'static str,
    },
    /// A fan-out is not between 1 and [`Config::FANOUT_MAX`].
    #[error("{field} must be between 1 and {}", Config::FANOUT_MAX)]
    Fanout {
        /// The name of the `Config` field that is out of range.
        field: &'static str,
    },
    /// A duration is longer than [`Config::DURATION_MAX`].
    #[error("{field} must not be longer than a year")]
    TooLong {
        /// The name of the `Config` field that is too long.
        field: &'static str,
    },
    /// `probe_rtt` is at least half of `probe_period`, which leaves no time for an indirect probe.
    #[error("probe_rtt must be less than half of probe_period, so that indirect probes can finish in time")]
    RoundTrip,
}

impl Config {
    /// The maximum fan-out. Higher values would flood the network.
    pub const FANOUT_MAX: usize = 16;
    /// The maximum of any configured duration. It keeps `Instant` arithmetic from overflowing.
    pub const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);
    /// The maximum backoff between announcements to a peer, as a multiple of [`Config::announce_retry`].
    pub const ANNOUNCE_BACKOFF_MAX: u32 = 8;

    /// Returns the preset for a local network, with round trips well below 300 ms. A failure is detected in 5
    /// to 7 seconds, or in 2 if a lost link shows that the process has exited.
    #[must_use]
    pub fn lan() -> Self {
        Self {
            probe_period: Duration::from_secs(1),
            probe_rtt: Duration::from_millis(300),
            indirect_probes: 3,
            suspicion: Duration::from_secs(4),
            suspicion_grows: true,
            suspicion_with_evidence: Duration::from_secs(1),
            gossip_period: Duration::from_millis(200),
            gossip_fanout: 3,
            announce_down_period: Duration::from_secs(15),
            announce_down_fanout: 3,
            announce_retry: Duration::from_millis(500),
            exchange_period: Duration::from_secs(10),
            gone_after: Duration::from_secs(20),
            autoclean_after: Duration::from_secs(24 * 3_600),
            forget_down_after: Duration::from_secs(72 * 3_600),
        }
    }

    /// Returns the preset for the internet, with round trips below a second. A failure is detected in 25 to
    /// 30 seconds, or in 6 if a lost link shows that the process has exited. Bursts of packet loss are
    /// tolerated.
    #[must_use]
    pub fn wan() -> Self {
        Self {
            probe_period: Duration::from_secs(3),
            probe_rtt: Duration::from_secs(1),
            suspicion: Duration::from_secs(20),
            suspicion_grows: false,
            suspicion_with_evidence: Duration::from_secs(5),
            gossip_period: Duration::from_millis(500),
            gossip_fanout: 4,
            announce_retry: Duration::from_secs(2),
            gone_after: Duration::from_secs(30),
            ..Self::lan()
        }
    }

    /// Returns the preset for nodes on one machine. Its timeouts are shorter, and a down member becomes
    /// `Gone` sooner. It is too aggressive for machines that are suspended or overloaded.
    #[must_use]
    pub fn local() -> Self {
        Self {
            probe_period: Duration::from_millis(500),
            probe_rtt: Duration::from_millis(150),
            suspicion: Duration::from_secs(2),
            suspicion_with_evidence: Duration::from_millis(800),
            gossip_period: Duration::from_millis(100),
            announce_down_period: Duration::from_secs(5),
            announce_retry: Duration::from_millis(200),
            exchange_period: Duration::from_secs(5),
            gone_after: Duration::from_secs(10),
            ..Self::lan()
        }
    }

    /// Checks that all values are in range and consistent with each other.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the invalid field.
    pub fn check(&self) -> Result<(), ConfigError> {
        let durations = [
            ("probe_period", self.probe_period),
            ("probe_rtt", self.probe_rtt),
            ("suspicion", self.suspicion),
            ("suspicion_with_evidence", self.suspicion_with_evidence),
            ("gossip_period", self.gossip_period),
            ("announce_down_period", self.announce_down_period),
            ("announce_retry", self.announce_retry),
            ("exchange_period", self.exchange_period),
            ("gone_after", self.gone_after),
            ("autoclean_after", self.autoclean_after),
            ("forget_down_after", self.forget_down_after),
        ];
        for (field, duration) in durations {
            if duration.is_zero() {
                return Err(ConfigError::ZeroDuration { field });
            }
            if duration > Self::DURATION_MAX {
                return Err(ConfigError::TooLong { field });
            }
        }

        let fanouts = [
            ("indirect_probes", self.indirect_probes),
            ("gossip_fanout", self.gossip_fanout),
            ("announce_down_fanout", self.announce_down_fanout),
        ];
        for (field, fanout) in fanouts {
            if !(1..=Self::FANOUT_MAX).contains(&fanout) {
                return Err(ConfigError::Fanout { field });
            }
        }

        if self.probe_rtt * 2 >= self.probe_period {
            return Err(ConfigError::RoundTrip);
        }

        Ok(())
    }

    /// Returns the suspicion timeout for a cluster of `size` nodes.
    ///
    /// The hashicorp/memberlist library multiplies the timeout by log10 of the size, because there a member
    /// learns only by gossip that it is suspected. Here, every member that hears of a suspicion notifies the
    /// suspected member directly, and gets its refutation on the same link. The timeout therefore grows only
    /// by the extra gossip rounds that a larger cluster needs.
    #[must_use]
    pub fn suspicion_at(&self, size: usize) -> Duration {
        const FLAT_UP_TO: f64 = 10.0;
        if !self.suspicion_grows {
            return self.suspicion;
        }
        let size = f64::from(u32::try_from(size).unwrap_or(u32::MAX));
        self.suspicion + self.gossip_period.mul_f64((size / FLAT_UP_TO).log2().max(0.0))
    }

    /// Returns the longest timer delay that counts as normal. If a timer fires later than this, the node
    /// assumes that its own process was suspended. It then does not count overdue probes as failed, because
    /// their acks may be waiting unread.
    pub(crate) fn timer_lateness_max(&self) -> Duration {
        self.probe_period
    }

    /// Returns foca's configuration for a cluster of `size` nodes, with the suspicion timeout scaled by
    /// `multiplier`.
    pub(crate) fn for_detector(&self, size: usize, multiplier: u32) -> foca::Config {
        let periodic =
            |frequency, count| Some(foca::PeriodicParams { frequency, num_members: at_least_one(count) });
        foca::Config {
            probe_period: self.probe_period,
            probe_rtt: self.probe_rtt,
            num_indirect_probes: at_least_one(self.indirect_probes),
            max_transmissions: transmissions(size),
            suspect_to_down_after: self.suspicion_at(size) * multiplier,
            remove_down_after: Some(self.forget_down_after),
            max_packet_size: at_least_one(DATAGRAM_BYTES_MAX - DATAGRAM_ENVELOPE_BYTES),
            notify_down_members: true,
            periodic_announce: None,
            periodic_announce_to_down_members: periodic(self.announce_down_period, self.announce_down_fanout),
            periodic_gossip: periodic(self.gossip_period, self.gossip_fanout),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self::lan()
    }
}

fn at_least_one(count: usize) -> NonZeroUsize {
    NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN)
}

/// Returns the retransmit limit for gossip updates: 4 × the number of decimal digits of `size`. This is the
/// formula that hashicorp/memberlist uses to reach every member.
fn transmissions(size: usize) -> NonZeroU8 {
    let digits = size.max(1).ilog10() + 1;
    u8::try_from(4 * digits).ok().and_then(NonZeroU8::new).unwrap_or(NonZeroU8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_are_valid() {
        for preset in [Config::lan(), Config::wan(), Config::local()] {
            assert_eq!(preset.check(), Ok(()));
        }
    }

    #[test]
    fn errors_name_the_field() {
        let zero = Config { gone_after: Duration::ZERO, ..Config::lan() };
        assert_eq!(zero.check(), Err(ConfigError::ZeroDuration { field: "gone_after" }));
        let endless = Config { suspicion: Duration::MAX, ..Config::lan() };
        assert_eq!(endless.check(), Err(ConfigError::TooLong { field: "suspicion" }));
        let no_fanout = Config { gossip_fanout: 0, ..Config::lan() };
        assert_eq!(no_fanout.check(), Err(ConfigError::Fanout { field: "gossip_fanout" }));
        let slow = Config { probe_rtt: Duration::from_millis(500), ..Config::lan() };
        assert_eq!(slow.check(), Err(ConfigError::RoundTrip));
    }

    #[test]
    fn suspicion_timeout_and_retransmit_limit_grow_with_the_cluster() {
        assert_eq!(Config::lan().suspicion_at(3), Duration::from_secs(4));
        assert_eq!(Config::lan().suspicion_at(10), Duration::from_secs(4));
        assert_eq!(Config::lan().suspicion_at(40), Duration::from_millis(4_400));
        assert_eq!(Config::wan().suspicion_at(100), Duration::from_secs(20));
        assert_eq!([1, 9, 10, 128].map(|size| transmissions(size).get()), [4, 4, 8, 12]);
    }
}
