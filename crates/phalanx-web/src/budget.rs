//! Limits on resources that all clients share. Part of each is kept for admins, so that other operators cannot
//! lock them out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use phalanx::OperatorRole;

/// A limited amount of something. An eighth of it is only for admins, and another eighth only for small
/// reservations.
pub(crate) struct Budget {
    total: usize,
    /// The largest reservation that counts as small.
    small_max: usize,
    used: AtomicUsize,
}

/// One request's part of a [`Budget`], which is returned on drop.
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    is_admin: bool,
    amount: usize,
}

impl Budget {
    pub(crate) fn new(total: usize, small_max: usize) -> Arc<Self> {
        Arc::new(Self { total, small_max, used: AtomicUsize::new(0) })
    }

    /// Returns `None` if too little is left for an operator with this role.
    pub(crate) fn reserve(self: &Arc<Self>, role: OperatorRole, amount: usize) -> Option<Reservation> {
        let is_admin = role == OperatorRole::Admin;
        let mut reservation = Reservation { budget: self.clone(), is_admin, amount: 0 };
        reservation.grow_to(amount).then_some(reservation)
    }
}

impl Reservation {
    /// Raises the reservation to at least `amount`. Returns whether enough was left.
    pub(crate) fn grow_to(&mut self, amount: usize) -> bool {
        let Budget { total, small_max, used } = &*self.budget;
        if amount <= self.amount {
            return true;
        }
        let limit = total - total / 8 * (usize::from(!self.is_admin) + usize::from(amount > *small_max));
        let grown = |used: usize| used.checked_add(amount - self.amount).filter(|used| *used <= limit);
        let fits = used.try_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok();
        if fits {
            self.amount = amount;
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use phalanx::OperatorRole::{Admin, Run};

    use super::*;

    #[test]
    fn capacity_remains_for_small_reservations_and_for_admins() {
        let budget = Budget::new(80, 5);
        let fill = |role, amount| std::iter::from_fn(|| budget.reserve(role, amount)).collect::<Vec<_>>();
        let held = [fill(Run, 10), fill(Run, 5), fill(Admin, 10), fill(Admin, 5)];
        assert_eq!(held.each_ref().map(Vec::len), [6, 2, 0, 2]);
        assert!(budget.reserve(Run, 0).is_some(), "a request without a body needs nothing");
        drop(held);
        assert_eq!(fill(Admin, 1).len(), 80);
    }
}
