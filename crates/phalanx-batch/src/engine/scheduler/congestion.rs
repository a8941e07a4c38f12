//! Ends the deadlock of a queue whose attempts have filled the disks with incomplete outputs.
//!
//! None of those attempts can finish, so no result is recorded that could expire and make room. The scheduler therefore
//! has the incomplete outputs deleted. Their items run again, and only half as many of them at a time.

use std::time::Duration;

use tokio::time::Instant;

/// The number of retention periods within which a result expires and a sweep deletes its files.
const EXPIRY_PERIODS: u32 = 3;

/// The time that is added to those periods, because expiry and sweeps each run on a timer.
const EXPIRY_MARGIN: Duration = Duration::from_secs(30);

/// How long the limit on running items stays after the disks have last refused an output.
const LIMIT_LIFETIME: Duration = Duration::from_secs(3_600);

/// A queue whose outputs the disks have refused. This state is kept when the node claims the queue again.
pub(in crate::engine) struct Congestion {
    refused_at: Instant,
    /// The first refusal since a result was recorded or outputs were deleted.
    blocked_since: Option<Instant>,
    /// The number of attempts at the last deletion, until one of them turns out to have lost files.
    affected: Option<u64>,
    /// How often the outputs of a single attempt were deleted. That helps against the incomplete outputs of others, but
    /// not if the item is too large for the disks, so each such deletion doubles the delay of the next.
    single_deletions: u32,
    limit: Option<u64>,
}

impl Congestion {
    pub(in crate::engine) fn new(now: Instant) -> Self {
        Self { refused_at: now, blocked_since: None, affected: None, single_deletions: 0, limit: None }
    }

    /// Notes that the disks refuse the outputs of the queue's `attempts`. Returns whether to delete the incomplete ones.
    pub(in crate::engine) fn note_refusal(
        &mut self,
        now: Instant,
        attempts: u64,
        retention: Duration,
    ) -> bool {
        self.refused_at = now;
        let blocked_since = *self.blocked_since.get_or_insert(now);

        let delay = EXPIRY_PERIODS * retention + EXPIRY_MARGIN;
        if attempts == 0
            || now - blocked_since < delay.saturating_mul(2_u32.saturating_pow(self.single_deletions))
        {
            return false;
        }

        self.blocked_since = None;
        self.affected = Some(attempts);
        self.single_deletions += u32::from(attempts == 1);
        true
    }

    pub(in crate::engine) fn note_recorded_result(&mut self) {
        self.blocked_since = None;
        self.single_deletions = 0;
    }

    /// Notes that an attempt has lost files. If none does, the disks were full for another reason, and no limit is set.
    pub(in crate::engine) fn note_swept_result(&mut self) {
        if let Some(attempts @ 2..) = self.affected.take() {
            let half = attempts / 2;
            self.limit = Some(self.limit.map_or(half, |limit| limit.min(half)));
        }
    }

    /// Returns the number of items that may be granted at a time.
    pub(in crate::engine) fn limit(&self) -> Option<u64> {
        self.limit
    }

    pub(in crate::engine) fn has_ended(&self, now: Instant) -> bool {
        now >= self.refused_at + LIMIT_LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Duration = Duration::from_secs(10);

    /// Refuses outputs for ten minutes, and returns the seconds at which they are deleted.
    fn deletions(congestion: &mut Congestion, attempts: u64) -> Vec<u64> {
        let start = congestion.refused_at;
        let is_deletion =
            |second: &u64| congestion.note_refusal(start + Duration::from_secs(*second), attempts, RETENTION);
        (0..600).filter(is_deletion).collect()
    }

    #[test]
    fn only_lost_files_set_a_limit_and_a_single_attempt_is_disturbed_ever_more_rarely() {
        let mut congestion = Congestion::new(Instant::now());
        assert_eq!(deletions(&mut congestion, 8)[..2], [60, 121]);
        assert_eq!(congestion.limit(), None);
        congestion.note_swept_result();
        assert_eq!(congestion.limit(), Some(4));

        congestion.note_recorded_result();
        assert_eq!(deletions(&mut congestion, 1), [60, 181, 422]);
    }
}
