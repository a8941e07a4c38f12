//! Limits the bytes in flight in one direction of a worker's link to what the link carries in about a second.
//!
//! Chunks share a stream with all other calls to the worker, which would time out behind a longer queue.

use std::time::Duration;

use phalanx_jobs::items::CHUNK_BYTES;
use tokio::sync::{Mutex, watch};

const WINDOW_MIN: usize = 4 << 10;
const WINDOW_FIRST: usize = 16 << 10;
const WINDOW_MAX: usize = 2 << 20;

/// The latency that the window aims for, and the one above which it shrinks.
const TARGET: Duration = Duration::from_secs(1);
const LATENCY_MAX: Duration = Duration::from_millis(1_500);

/// The number of chunks in memory for the slowest link.
const CHUNKS_MIN: usize = 4;

struct State {
    window: usize,
    bytes: usize,
    chunks: usize,
}

pub(super) struct Pacer {
    state: watch::Sender<State>,
    /// The queues for bytes and for chunks. Only the first in each watches the state.
    turns: [Mutex<()>; 2],
}

/// A share of the window or of the chunks in memory, which is returned on drop.
pub(super) struct Reservation<'a> {
    pacer: &'a Pacer,
    pub(super) bytes: usize,
    chunks: usize,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.pacer
            .state
            .send_modify(|it| (it.bytes, it.chunks) = (it.bytes - self.bytes, it.chunks - self.chunks));
    }
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self {
            state: watch::Sender::new(State { window: WINDOW_FIRST, bytes: 0, chunks: 0 }),
            turns: Default::default(),
        }
    }

    pub(super) fn window(&self) -> usize {
        self.state.borrow().window
    }

    pub(super) fn in_flight(&self) -> usize {
        self.state.borrow().bytes
    }

    /// Reserves `wanted` bytes, or at least half of the window.
    pub(super) async fn bytes(&self, wanted: usize) -> Reservation<'_> {
        let _turn = self.turns[0].lock().await;
        let free = |it: &State| it.window.saturating_sub(it.bytes);
        let is_ready = |it: &State| free(it) >= wanted.min(it.window / 2);
        let bytes =
            self.state.subscribe().wait_for(is_ready).await.map_or(wanted, |it| wanted.min(free(&it)));
        self.state.send_modify(|it| it.bytes += bytes);
        Reservation { pacer: self, bytes, chunks: 0 }
    }

    /// Reserves memory for a chunk. A slow link gets few, because it holds them for long.
    pub(super) async fn chunk(&self) -> Reservation<'_> {
        let _turn = self.turns[1].lock().await;
        drop(
            self.state.subscribe().wait_for(|it| it.chunks < CHUNKS_MIN + 2 * it.window / CHUNK_BYTES).await,
        );
        self.state.send_modify(|it| it.chunks += 1);
        Reservation { pacer: self, bytes: 0, chunks: 1 }
    }

    /// Adapts the window to a call that took `latency` with `bytes` in flight. A link may be fast only for a short
    /// burst, so the window grows to at most twice of what was measured.
    pub(super) fn measure(&self, bytes: usize, latency: Duration) {
        let estimate = (bytes as f64 * TARGET.div_duration_f64(latency).min(2.0)) as usize;
        self.state.send_modify(|it| {
            let window =
                if latency > LATENCY_MAX { it.window.min(estimate) } else { it.window.max(estimate) };
            it.window = window.clamp(WINDOW_MIN, WINDOW_MAX);
        });
    }
}
