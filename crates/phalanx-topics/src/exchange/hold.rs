//! Receipts that also wait for something outside the exchange, such as a commit, and receipts that are given up.

use super::{Exchange, Receipt, settle};
use crate::now::Now;

#[doc(hidden)]
impl Exchange {
    /// Returns a receipt that is settled after [`release`](Self::release), and not before `waiting` would be.
    /// `waiting` must come from the last call of [`publish`](Self::publish).
    pub fn hold(&mut self, waiting: Option<Receipt>) -> Receipt {
        let receipt = waiting.unwrap_or(Receipt(self.receipts));
        self.publishers.entry(receipt).or_default().waits += 1;
        receipt
    }

    /// Ends a [`hold`](Self::hold).
    pub fn release(&mut self, receipt: Receipt) {
        settle(&mut self.publishers, &mut self.settled, receipt);
    }

    /// Removes a message from the queues for other nodes, because its publisher gets no acknowledgement. The
    /// publisher resends it, and this copy could otherwise arrive after newer messages.
    ///
    /// The receipt is still settled, but that no longer means that the message was delivered.
    pub fn withdraw(&mut self, now: Now, receipt: Receipt) {
        if let Some(pending) = self.publishers.get_mut(&receipt) {
            pending.is_withdrawn = true;
        }

        for peer in self.peers.values_mut() {
            if peer.outbox.withdraw(now.at, receipt) {
                settle(&mut self.publishers, &mut self.settled, receipt);
            }
        }
    }

    /// Returns whether the message of an unsettled receipt was [withdrawn](Self::withdraw).
    #[must_use]
    pub fn is_withdrawn(&self, receipt: Receipt) -> bool {
        self.publishers.get(&receipt).is_some_and(|pending| pending.is_withdrawn)
    }
}
