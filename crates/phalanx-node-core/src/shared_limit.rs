//! The rule for a limit that all users of a cluster or node share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;
use phalanx_transport::{OperatorRole, Permissions};

/// A user may hold this many times as much as remains available to users.
const SHARE_FACTOR: u64 = 8;

/// The standing of a caller who wants more of a limited resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claimant {
    /// A user, who is refused the sooner the more they hold.
    User,
    /// An admin, who must be able to act when users have taken everything that they may.
    Admin,
}

impl Claimant {
    /// Returns the standing of an operator with these permissions.
    #[must_use]
    pub fn of(permissions: &Permissions) -> Self {
        if permissions.right() == OperatorRole::Admin { Self::Admin } else { Self::User }
    }
}

/// Returns the process's limit on open files, which its connections of all kinds share.
#[must_use]
pub fn open_files_max() -> u64 {
    #[cfg(unix)]
    if let Some(files) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return files;
    }
    u64::MAX
}

/// A limit at which the largest user is refused first.
///
/// Nobody is refused up to the limit. A further eighth of it is for users who hold little, and another eighth is
/// for admins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedLimit(pub u64);

impl SharedLimit {
    /// Returns whether `claimant` may take `amount` while all users hold `total`. `own` returns the claimant's part
    /// of that total, and is called only above the limit.
    pub fn admits(self, claimant: Claimant, amount: u64, total: u64, own: impl FnOnce() -> u64) -> bool {
        let total = total.saturating_add(amount);
        if total <= self.0 {
            return true;
        }

        let reserve = self.0 / SHARE_FACTOR;
        match claimant {
            Claimant::Admin => total <= self.0 + 2 * reserve,
            Claimant::User => {
                let available = (self.0 + reserve).saturating_sub(total);
                own().saturating_add(amount) <= SHARE_FACTOR * available
            }
        }
    }
}

/// A node's resource under a [`SharedLimit`], such as its connections, with the amount that each user holds.
#[derive(Debug)]
pub struct SharedBudget {
    limit: SharedLimit,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: u64,
    by_user: SortedMap<String, u64>,
}

impl SharedBudget {
    /// Creates a budget of which nothing is in use.
    #[must_use]
    pub fn new(limit: SharedLimit) -> Arc<Self> {
        Arc::new(Self { limit, usage: Mutex::default() })
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes `amount` for `user`, or returns `None` if the limit does not admit that.
    pub fn take(self: &Arc<Self>, user: &str, claimant: Claimant, amount: u64) -> Option<Share> {
        let mut share = Share { budget: self.clone(), user: user.to_owned(), claimant, amount: 0 };
        share.grow_to(amount, 0).then_some(share)
    }

    /// Returns the amount that `user` holds.
    pub fn held_by(&self, user: &str) -> u64 {
        self.usage().by_user.get(user).copied().unwrap_or(0)
    }

    /// Returns the limit, and the amount that each user holds.
    pub(crate) fn holdings(&self) -> (SharedLimit, SortedMap<String, u64>) {
        (self.limit, self.usage().by_user.clone())
    }
}

/// A part of a [`SharedBudget`], which is returned on drop.
#[derive(Debug)]
pub struct Share {
    budget: Arc<SharedBudget>,
    user: String,
    claimant: Claimant,
    amount: u64,
}

impl Share {
    /// Raises the share to at least `amount`, if its user could then still take `headroom`. Returns whether it has.
    pub fn grow_to(&mut self, amount: u64, headroom: u64) -> bool {
        if amount <= self.amount {
            return true;
        }

        let growth = amount - self.amount;
        let mut usage = self.budget.usage();
        let own = || usage.by_user.get(&self.user).copied().unwrap_or(0);
        if !self.budget.limit.admits(self.claimant, growth.saturating_add(headroom), usage.total, own) {
            return false;
        }

        usage.total += growth;
        *usage.by_user.entry(self.user.clone()).or_default() += growth;
        self.amount = amount;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut usage = self.budget.usage();
        usage.total -= self.amount;

        let remaining = usage.by_user.remove(&self.user).unwrap_or(0) - self.amount;
        if remaining > 0 {
            usage.by_user.insert(std::mem::take(&mut self.user), remaining);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_caller_leaves_some_for_the_next() {
        let mut total = 0;
        let mut take_all = |claimant| {
            let mut own = 0;
            while SharedLimit(8_000).admits(claimant, 1, total, || own) {
                own += 1;
                total += 1;
            }
            own
        };

        let users = [Claimant::User; 3].map(&mut take_all);
        assert_eq!(users, [8_000, 888, 99]);
        assert_eq!(take_all(Claimant::Admin), 1_013);
    }

    #[test]
    fn share_leaves_its_headroom_and_is_returned() {
        let budget = SharedBudget::new(SharedLimit(80));
        let mut large = budget.take("anna", Claimant::User, 0).unwrap();
        assert!(large.grow_to(70, 10) && !large.grow_to(71, 10));

        let small = budget.take("anna", Claimant::User, 10).unwrap();
        assert!(budget.take("anna", Claimant::User, 1).is_none());

        drop((large, small));
        assert!(budget.usage().by_user.is_empty() && budget.take("anna", Claimant::User, 80).is_some());
    }
}
