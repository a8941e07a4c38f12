//! Counters of operators' connections and actions, which the application's operator server updates.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::sorted::SortedMap;

use crate::shared_limit::{SharedBudget, SharedLimit};

/// The operator actions whose counters are exported as zero before they first occur. A metrics scraper would
/// otherwise miss their first increase.
const ACTIONS: &[&str] =
    &["apply_job", "forget", "join", "leave", "publish", "remove", "remove_job", "set_labels"];

/// Counts the connected operators and the changes they have requested, for metrics.
#[derive(Debug)]
pub struct OperatorCounts {
    connected: AtomicU64,
    actions: Mutex<SortedMap<(&'static str, &'static str), u64>>,
    audit_errors: AtomicU64,
    is_audit_failing: AtomicBool,
    certificate_expiries: Mutex<SortedMap<&'static str, u64>>,
    budgets: Mutex<SortedMap<&'static str, Arc<SharedBudget>>>,
}

impl Default for OperatorCounts {
    fn default() -> Self {
        let none = ACTIONS.iter().flat_map(|action| ["done", "failed"].map(|result| ((*action, result), 0)));
        Self {
            connected: AtomicU64::new(0),
            actions: Mutex::new(none.collect()),
            audit_errors: AtomicU64::new(0),
            is_audit_failing: AtomicBool::new(false),
            certificate_expiries: Mutex::default(),
            budgets: Mutex::default(),
        }
    }
}

/// A guard that counts an operator as connected until it is dropped.
#[derive(Debug)]
pub struct ConnectedOperator(Arc<OperatorCounts>);

impl Drop for ConnectedOperator {
    fn drop(&mut self) {
        self.0.connected.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OperatorCounts {
    /// Counts an operator as connected until the returned guard is dropped.
    #[must_use]
    pub fn connect(self: &Arc<Self>) -> ConnectedOperator {
        self.connected.fetch_add(1, Ordering::Relaxed);
        ConnectedOperator(self.clone())
    }

    /// Counts a change that an operator requested. `is_done` is whether it succeeded.
    pub fn note(&self, action: &'static str, is_done: bool) {
        let result = if is_done { "done" } else { "failed" };
        let mut actions = self.actions.lock().unwrap_or_else(PoisonError::into_inner);
        *actions.entry((action, result)).or_default() += 1;
    }

    /// Records the result of a write to the audit log.
    #[doc(hidden)]
    pub fn note_audit_write(&self, is_written: bool) {
        self.audit_errors.fetch_add(u64::from(!is_written), Ordering::Relaxed);
        self.is_audit_failing.store(!is_written, Ordering::Relaxed);
    }

    /// Records when the TLS certificate that a listener now uses expires.
    #[doc(hidden)]
    pub fn note_certificate_expiry(&self, listener: &'static str, unix_seconds: u64) {
        self.certificate_expiries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(listener, unix_seconds);
    }

    /// Returns the node's budget of this name, which the metrics report. The first call creates it with `limit`.
    #[doc(hidden)]
    #[must_use]
    pub fn budget(&self, name: &'static str, limit: u64) -> Arc<SharedBudget> {
        let mut budgets = self.budgets.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.entry(name).or_insert_with(|| SharedBudget::new(SharedLimit(limit))).clone()
    }

    pub(crate) fn budgets(&self) -> SortedMap<&'static str, Arc<SharedBudget>> {
        self.budgets.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn certificate_expiries(&self) -> SortedMap<&'static str, u64> {
        self.certificate_expiries.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the number of failed writes to the audit log, and whether the latest write has failed.
    pub(crate) fn audit_errors(&self) -> (u64, bool) {
        (self.audit_errors.load(Ordering::Relaxed), self.is_audit_failing.load(Ordering::Relaxed))
    }

    pub(crate) fn connected(&self) -> u64 {
        self.connected.load(Ordering::Relaxed)
    }

    pub(crate) fn actions(&self) -> SortedMap<(&'static str, &'static str), u64> {
        self.actions.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
