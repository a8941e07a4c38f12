//! Merges *commit notices*, which are appends without entries, into the next append.
//!
//! openraft sends a notice to every member after each commit, which doubles the messages of a single writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use super::types::Types;

/// A notice that follows another within this time waits as long for the next append.
const DELAY: Duration = Duration::from_millis(5);

/// Merges notices while `is_passive` shows that no request on the member waits for them.
pub(super) fn merge(
    appends: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    is_passive: Arc<AtomicBool>,
) -> BoxStream<'static, AppendEntriesRequest<Types>> {
    let state = (appends.fuse(), is_passive, None::<Instant>);
    Box::pin(stream::unfold(state, |(mut appends, is_passive, mut notice_at)| async move {
        let mut append = appends.next().await?;
        if append.entries.is_empty()
            && notice_at.replace(Instant::now()).is_some_and(|at| Instant::now() < at + DELAY)
            && is_passive.load(Ordering::Relaxed)
            && let Ok(Some(next)) = timeout(DELAY, appends.next()).await
        {
            append = next;
        }
        Some((append, (appends, is_passive, notice_at)))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Ballot, LogEntry, Payload};
    use crate::raft::types;
    use crate::rules::group::Position;

    #[tokio::test(start_paused = true)]
    async fn only_a_passive_member_skips_notices_and_never_the_first_or_last() {
        let append = |count| {
            let entry =
                LogEntry { position: Position { term: 1, leader: 1, index: 0 }, payload: Payload::Blank };
            let vote = types::vote(Ballot { term: 1, leader: 1, is_committed: true });
            AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: vec![types::entry(entry); count],
                leader_commit: None,
            }
        };
        let all = [1, 0, 2, 0, 3, 0];
        for (is_passive, expected) in [(false, &all[..]), (true, &[1, 0, 2, 3, 0])] {
            let merged =
                merge(stream::iter(all.map(append)).chain(stream::pending()), Arc::new(is_passive.into()));
            let counts: Vec<_> = merged.map(|it| it.entries.len()).take(expected.len()).collect().await;
            assert_eq!(counts, expected);
        }
    }
}
