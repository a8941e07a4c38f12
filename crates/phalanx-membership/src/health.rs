//! Local health, as in Lifeguard (Dadgar, Phillips, Currey: Lifeguard, DSN 2018).
//!
//! A node that is overloaded or badly connected misses acks from healthy members, and would declare them
//! down. It therefore counts its missed probes, and lengthens the suspicion timeout as its health gets worse.
//!
//! Lifeguard uses nacks from the helpers of an indirect probe to avoid counting members that are really dead.
//! Here, a missed probe counts only once its target has refuted the suspicion, which shows that the target
//! was not at fault. A network partition or a rack failure is thus detected at full speed.

/// The factor by which the suspicion timeout is extended when this node's local health score is at its worst.
/// HashiCorp's memberlist uses the same value.
const MULTIPLIER_MAX: u32 = 8;
/// The number of consecutive missed probes at which the node considers itself isolated, without having to
/// declare each member down first.
const ISOLATED_AFTER_MISSES: u32 = 5;
/// The number of consecutive missed probes at which the node starts to check whether it is cut off from the
/// cluster. This many misses are rare at any tolerable packet loss rate. The value leaves three probe periods
/// for the check.
const UNCERTAIN_AFTER_MISSES: u32 = 2;

/// An estimate of how reliable this node's own failure-detection probes are, known as its local health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LocalHealth {
    /// The health score. 0 is healthy, and higher is worse.
    score: u32,
    /// The number of probes missed since the last reply.
    misses: u32,
}

impl LocalHealth {
    pub(crate) fn probe_answered(&mut self) {
        self.misses = 0;
        self.score = self.score.saturating_sub(1);
    }

    /// Records a reply other than a probe ack, which also shows that this node's messages get through.
    pub(crate) fn record_reply(&mut self) {
        self.misses = 0;
    }

    /// Returns whether enough probes were missed that the node should check whether it is isolated.
    pub(crate) fn is_uncertain(self) -> bool {
        self.misses >= UNCERTAIN_AFTER_MISSES
    }

    pub(crate) fn probe_missed(&mut self) {
        self.misses = self.misses.saturating_add(1);
    }

    /// Records that a member refuted a suspicion that this node raised.
    pub(crate) fn record_refutation(&mut self) {
        self.score = (self.score + 1).min(MULTIPLIER_MAX - 1);
        // The refutation shows that this node's messages get through, so reset the missed probes. An isolated
        // node does not reset them yet: it waits for a direct reply, which also clears its other suspicions.
        if !self.is_isolated() {
            self.misses = 0;
        }
    }

    /// Returns the health state to use after the failure detector restarts. The score is reset, but the
    /// record of missed probes is kept.
    pub(crate) fn after_restart(self) -> Self {
        Self { score: 0, ..self }
    }

    /// Returns the multiplier of the suspicion timeout, from 1 to 8.
    pub(crate) fn multiplier(self) -> u32 {
        1 + self.score
    }

    /// Returns whether this node's messages seem to reach no member.
    pub(crate) fn is_isolated(self) -> bool {
        self.misses >= ISOLATED_AFTER_MISSES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_refuted_suspicions_raise_the_multiplier() {
        let mut health = LocalHealth::default();
        (0..9).for_each(|_| health.probe_missed());
        assert_eq!(health.multiplier(), 1);
        (0..9).for_each(|_| health.record_refutation());
        assert_eq!(health.multiplier(), MULTIPLIER_MAX);
        health.probe_answered();
        assert_eq!(health.multiplier(), MULTIPLIER_MAX - 1);
    }

    #[test]
    fn any_reply_resets_the_missed_probes() {
        let mut health = LocalHealth::default();
        (0..4).for_each(|_| health.probe_missed());
        assert!(health.is_uncertain());
        health.record_reply();
        assert!(!health.is_uncertain());
        health.probe_missed();
        assert!(!health.is_isolated());
    }

    #[test]
    fn five_missed_probes_mean_isolation_until_one_is_answered() {
        let mut health = LocalHealth::default();
        (0..5).for_each(|_| health.probe_missed());
        assert!(health.is_isolated());
        health.probe_answered();
        assert!(!health.is_isolated());
    }

    proptest! {
        #[test]
        fn multiplier_stays_in_range_and_recovers(probes in proptest::collection::vec(0..3_u8, 0..64)) {
            let mut health = LocalHealth::default();
            for probe in probes {
                match probe {
                    0 => health.probe_answered(),
                    1 => health.probe_missed(),
                    _ => health.record_refutation(),
                }
                prop_assert!((1..=MULTIPLIER_MAX).contains(&health.multiplier()));
            }
            (0..MULTIPLIER_MAX).for_each(|_| health.probe_answered());
            prop_assert_eq!(health, LocalHealth::default());
        }
    }
}
