//! Counts the bytes of an upload or a download, and estimates its rate and the time left.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_jobs::items::INLINE_BYTES_MAX;
use phalanx_operator::forms::Size;
use tokio::time::Instant;

use super::views::rounded;

/// The time over which the rate is averaged.
const PERIOD: Duration = Duration::from_secs(30);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Meter(Arc<Mutex<Counts>>);

#[derive(Default)]
pub(super) struct Counts {
    pub(super) done: u64,
    pub(super) total: u64,
    /// The estimated size of the files that are not listed yet.
    pub(super) unlisted: u64,
    samples: VecDeque<(Instant, u64)>,
}

impl Meter {
    pub(super) fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the files below `root` to the total. Blocks.
    pub(super) fn add_directory(&self, root: &Path) {
        for entry in fs::read_dir(root).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(it) if it.is_dir() => self.add_directory(&entry.path()),
                Ok(it) if it.len() > INLINE_BYTES_MAX as u64 => self.counts().total += it.len(),
                _ => {}
            }
        }
    }

    /// Returns the bytes, the rate and the time left, unless there is nothing to transfer.
    pub(super) fn describe(&self, now: Instant) -> Option<String> {
        let Counts { done, total, unlisted, samples } = &mut *self.counts();
        let (done, total) = (*done, total.saturating_add(*unlisted).max(*done));
        samples.retain(|(time, _)| now - *time <= PERIOD);
        samples.push_back((now, done));
        let about = if *unlisted > 0 { "about " } else { "" };
        let mut text = format!("{} of {about}{}", Size(done), Size(total));
        let (since, before) = samples[0];
        if done > before && now > since {
            let rate = (done - before) as f64 / (now - since).as_secs_f64();
            text +=
                &format!(", {}/s, ETA {}", Size(rate as u64), rounded(((total - done) as f64 / rate).ceil()));
        }
        (total > 0).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_and_time_left_come_from_recent_progress() {
        let (meter, start) = (Meter::default(), Instant::now());
        assert_eq!(meter.describe(start), None);
        meter.counts().total = 900;
        meter.counts().done = 300;
        assert_eq!(meter.describe(start + PERIOD / 10).unwrap(), "300 B of 900 B, 100 B/s, ETA 6.0s");
        assert_eq!(meter.describe(start + 2 * PERIOD).unwrap(), "300 B of 900 B");
    }
}
