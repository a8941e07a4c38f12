//! Splits the service's input into bounded batches, called turns, so that clients receive output between
//! turns however much input arrives.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::input::Input;

/// The maximum number of inputs taken from the inbox at once.
const RECEIVE_MAX: usize = 256;

/// The maximum number of packets and other inputs that are handled in one iteration of the service's loop.
/// Clients get their output between iterations, so the limit keeps the mailbox of a client that reads fast
/// enough from filling up.
const TURN_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Batch {
    received: Vec<Input>,
    waiting: VecDeque<Input>,
    taken: usize,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.received.is_empty()
    }

    /// Waits for more input. Returns `false` if the inbox is closed. Cancellation safe.
    pub(super) async fn fill(&mut self, inbox: &mut mpsc::Receiver<Input>) -> bool {
        inbox.recv_many(&mut self.received, RECEIVE_MAX).await > 0
    }

    /// Returns the next input, or `None` if there is none or the current batch has reached its size limit.
    pub(super) fn next(&mut self) -> Option<Input> {
        self.waiting.extend(self.received.drain(..));
        let input = if self.taken < TURN_MAX { self.waiting.pop_front()? } else { return None };
        self.taken += input.packets();
        Some(input)
    }

    /// Returns whether the current batch of inputs (a turn) has reached its size limit.
    pub(super) fn is_turn_over(&self) -> bool {
        self.taken >= TURN_MAX
    }

    pub(super) fn begin_turn(&mut self) {
        self.taken = 0;
    }
}

#[cfg(test)]
mod tests {
    use phalanx_mqtt::{ConnectionId, Packet};

    use super::super::mqtt;
    use super::*;

    #[tokio::test]
    async fn turns_are_bounded_and_preserve_order() {
        let (sender, mut inbox) = mpsc::channel(600);
        for number in 0..600 {
            let packets = (0..number % 257).map(|_| Packet::PingReq).collect();
            let input = mqtt::Input::Packets(ConnectionId(number), packets);
            assert!(sender.try_send(input.into()).is_ok());
        }
        drop(sender);
        let (mut batch, mut expected) = (Batch::default(), 0);
        loop {
            if batch.is_empty() && !batch.fill(&mut inbox).await {
                break;
            }
            batch.begin_turn();
            let mut packets = 0;
            while let Some(input) = batch.next() {
                let Input::Mqtt(mqtt::Input::Packets(ConnectionId(number), received)) = input else {
                    panic!()
                };
                assert_eq!(number, expected);
                (expected, packets) = (expected + 1, packets + received.len());
            }
            assert!(packets < TURN_MAX + 256, "{packets}");
            assert!(batch.is_turn_over() || batch.is_empty());
        }
        assert_eq!(expected, 600);
    }
}
