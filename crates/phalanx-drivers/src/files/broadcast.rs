//! Broadcasts a sequence of chunks to many consumers through bounded queues.
//!
//! Chunks are shared, so all queues together hold no more bytes than the longest one. A full queue blocks the
//! broadcast. While a consumer blocks it and another consumer's queue is empty, the time counts against the
//! slow consumer's budget. A consumer that exceeds its budget is disconnected and must get the rest
//! separately.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// The queue length per consumer. At 256 KiB per chunk this is 8 MiB, enough to absorb a stall of tens of
/// milliseconds.
const PIECES_WAITING_MAX: usize = 32;

/// How often a broadcast of chunks checks whether a slow consumer is making another consumer wait.
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A consumer's end of a broadcast.
pub(super) struct Consumer {
    /// The queue of chunks, which ends with `None`. If the queue closes without a `None`, this consumer was
    /// disconnected from the broadcast.
    pub(super) pieces: mpsc::Receiver<Option<Bytes>>,
    /// This channel closes when the broadcast disconnects the consumer. The consumer can therefore notice the
    /// disconnection even while it is not waiting for the next chunk.
    pub(super) disconnected: oneshot::Receiver<()>,
}

struct Queue {
    pieces: mpsc::Sender<Option<Bytes>>,
    completed: oneshot::Sender<()>,
    /// The total time for which the broadcast has waited for this consumer while another consumer had an
    /// empty queue.
    lag: Duration,
}

impl Queue {
    /// Returns whether the consumer is connected and its queue is empty.
    fn is_starved(&self) -> bool {
        !self.pieces.is_closed() && self.pieces.capacity() == self.pieces.max_capacity()
    }
}

/// The sending end of a broadcast, with one queue per consumer.
pub(super) struct Broadcast {
    queues: Vec<Queue>,
    lag_max: Duration,
}

impl Broadcast {
    /// Creates a broadcast without consumers. `lag_max` is the total time for which one consumer may delay
    /// the others.
    pub(super) fn new(lag_max: Duration) -> Self {
        Self { queues: Vec::new(), lag_max }
    }

    /// Adds a consumer that receives all chunks sent from now on.
    pub(super) fn add(&mut self) -> Consumer {
        let (pieces, receiver) = mpsc::channel(PIECES_WAITING_MAX);
        let (completed, disconnected) = oneshot::channel();
        self.queues.push(Queue { pieces, completed, lag: Duration::ZERO });
        Consumer { pieces: receiver, disconnected }
    }

    /// Returns whether all consumers are gone.
    pub(super) fn is_over(&self) -> bool {
        self.queues.iter().all(|queue| queue.pieces.is_closed())
    }

    /// Sends a chunk to all consumers and removes those that are gone.
    pub(super) async fn send(&mut self, piece: &Bytes) {
        self.send_to_all(Some(piece)).await;
    }

    /// Signals the end of the data to all consumers.
    pub(super) async fn finish(mut self) {
        self.send_to_all(None).await;
        for queue in self.queues {
            // A consumer that is gone needs no notification.
            let _ = queue.completed.send(());
        }
    }

    async fn send_to_all(&mut self, piece: Option<&Bytes>) {
        let mut at = 0;
        while at < self.queues.len() {
            if self.wait_for_capacity(at).await {
                // The queue has capacity, so this fails only if the consumer is gone.
                let _ = self.queues[at].pieces.try_send(piece.cloned());
                at += 1;
            } else {
                self.queues.swap_remove(at);
            }
        }
    }

    /// Waits until the queue at index `at` has capacity. Returns `false` if the queue's consumer is gone, or
    /// has held up the other consumers for too long.
    async fn wait_for_capacity(&mut self, at: usize) -> bool {
        loop {
            if self.queues[at].pieces.is_closed() {
                return false;
            }
            if self.queues[at].pieces.capacity() > 0 {
                return true;
            }
            let begun = Instant::now();
            let _ = timeout(LAG_CHECK_INTERVAL, self.queues[at].pieces.reserve()).await;
            if self.queues.iter().any(Queue::is_starved) {
                let queue = &mut self.queues[at];
                queue.lag += begun.elapsed();
                if queue.lag > self.lag_max {
                    return false;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG_MAX: Duration = Duration::from_secs(2);

    fn piece(number: u8) -> Bytes {
        Bytes::from(vec![number])
    }

    async fn drain(mut consumer: Consumer) -> (usize, bool) {
        let mut count = 0;
        while let Some(piece) = consumer.pieces.recv().await {
            match piece {
                Some(_) => count += 1,
                None => return (count, true),
            }
        }
        (count, false)
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_consumer_is_disconnected_and_others_finish() {
        let mut broadcast = Broadcast::new(LAG_MAX);
        let [one, two, mut stalled, gone] = std::array::from_fn(|_| broadcast.add());
        drop(gone);
        let (one, two) = (tokio::spawn(drain(one)), tokio::spawn(drain(two)));
        let begun = Instant::now();
        for number in 0..200 {
            broadcast.send(&piece(number)).await;
        }
        broadcast.finish().await;
        assert_eq!((one.await.unwrap(), two.await.unwrap()), ((200, true), (200, true)));
        let held_up = begun.elapsed();
        assert!(held_up >= LAG_MAX && held_up < 2 * LAG_MAX, "{held_up:?}");
        let mut left = 0;
        while let Some(piece) = stalled.pieces.recv().await {
            assert!(piece.is_some(), "a disconnected consumer gets no end marker");
            left += 1;
        }
        assert_eq!(left, PIECES_WAITING_MAX);
        assert!(stalled.disconnected.await.is_err(), "the consumer is notified of the disconnection");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_consumer_delays_others_by_at_most_lag_max() {
        let mut broadcast = Broadcast::new(LAG_MAX);
        let (fast, mut slow) = (tokio::spawn(drain(broadcast.add())), broadcast.add());
        let slow = tokio::spawn(async move {
            let mut count = 0;
            while let Some(Some(_)) = slow.pieces.recv().await {
                tokio::time::sleep(Duration::from_millis(20)).await;
                count += 1;
            }
            count
        });
        let begun = Instant::now();
        for number in 0..2_000_u32 {
            broadcast.send(&piece(number as u8)).await;
        }
        broadcast.finish().await;
        assert_eq!(fast.await.unwrap(), (2_000, true));
        let held_up = begun.elapsed();
        assert!(held_up < 2 * LAG_MAX, "{held_up:?}");
        assert!(slow.await.unwrap() < 2_000);
    }

    #[tokio::test(start_paused = true)]
    async fn equally_slow_consumers_are_not_disconnected() {
        let mut broadcast = Broadcast::new(LAG_MAX);
        let consumers = [broadcast.add(), broadcast.add()].map(|mut consumer| {
            tokio::spawn(async move {
                let mut count = 0;
                while let Some(Some(_)) = consumer.pieces.recv().await {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    count += 1;
                }
                count
            })
        });
        for number in 0..200 {
            broadcast.send(&piece(number)).await;
        }
        broadcast.finish().await;
        for consumer in consumers {
            assert_eq!(consumer.await.unwrap(), 200);
        }
    }
}
