//! Receipts that also wait for something outside the exchange, such as a commit.

use super::{Exchange, Receipt, settle};

#[doc(hidden)]
impl Exchange {
    /// Returns a receipt that is settled after [`release`](Self::release), and not before `waiting` would be.
    /// `waiting` must come from the last call of [`publish`](Self::publish).
    pub fn hold(&mut self, waiting: Option<Receipt>) -> Receipt {
        let receipt = waiting.unwrap_or_else(|| self.next_receipt());
        *self.publishers.entry(receipt).or_default() += 1;
        receipt
    }

    /// Ends a [`hold`](Self::hold).
    pub fn release(&mut self, receipt: Receipt) {
        settle(&mut self.publishers, &mut self.settled, receipt);
    }
}
