//! Reports that a node cannot reach any control node, with the reason for each address that it has tried.
//!
//! One warning covers all addresses, after a delay that lets transient failures pass. It is repeated only for
//! a new reason or after a long time. The node's notice always has the current reasons.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{NodeId, Role};
use phalanx_transport::DialError;
use tokio::time::Instant;

use super::dial_target::DialTarget;
use super::discovery::SocketView;
use crate::runtime::environment::WallClock;
use crate::runtime::notice::{Notice, NoticeRegistry};

/// How long all control nodes must be unreachable before the node reports it.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// How long a node that cannot reach any control node delays reporting this while some addresses have not
/// been tried yet.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(30);

/// The minimum interval between warnings. Several reasons often change together.
const WARNING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The interval at which an unchanged warning is repeated.
const REPEATED_AFTER: Duration = Duration::from_secs(3_600);

/// The maximum number of addresses in one warning.
const SHOWN_MAX: usize = 16;

/// The maximum number of dial targets that a worker tracks: several times as many as it tries in one round.
const TARGETS_MAX: usize = 256;

/// The reason why no control node was reached at each address or host name that was tried.
#[derive(Debug, Default)]
pub(crate) struct Reasons {
    pub(crate) why: BTreeMap<String, String>,
    /// Whether some known addresses have not been tried yet.
    pub(crate) is_incomplete: bool,
}

/// Decides when to log a warning that no control node is reachable.
#[derive(Debug, Default)]
struct WarningThrottle {
    since: Option<Instant>,
    warned_at: Option<Instant>,
    warned: SortedSet<(String, String)>,
}

impl WarningThrottle {
    /// Records that no control node is reachable. `reasons` holds the reason for each address that was tried.
    /// Returns whether to log a warning now.
    fn should_warn(&mut self, now: Instant, reasons: &Reasons) -> bool {
        let since = *self.since.get_or_insert(now);
        let delay = if reasons.is_incomplete { REPORT_DELAY_MAX } else { REPORT_DELAY };
        let has_new_reason = || {
            let mut pairs = reasons.why.iter();
            pairs.any(|(address, why)| !self.warned.contains(&(address.clone(), why.clone())))
        };
        let is_due = match self.warned_at {
            None => now - since >= delay,
            Some(warned_at) => {
                now - warned_at >= REPEATED_AFTER
                    || (now - warned_at >= WARNING_INTERVAL_MIN && has_new_reason())
            }
        };
        if !is_due || reasons.why.is_empty() {
            return false;
        }
        self.warned_at = Some(now);
        if self.warned.len() > TARGETS_MAX {
            self.warned.clear();
        }
        self.warned.extend(reasons.why.clone());
        true
    }
}

/// Logs a warning and shows a notice while a node cannot reach any control node.
pub(crate) struct ConnectivityReporter {
    role: Role,
    notices: NoticeRegistry,
    wall_clock: Arc<dyn WallClock>,
    throttle: WarningThrottle,
    /// The text of the current notice, and when it was first shown, in Unix milliseconds.
    notice: Option<(String, u64)>,
}

impl ConnectivityReporter {
    pub(crate) fn new(role: Role, notices: NoticeRegistry, wall_clock: Arc<dyn WallClock>) -> Self {
        Self { role, notices, wall_clock, throttle: WarningThrottle::default(), notice: None }
    }

    /// Records that a control node was reached, and clears the notice.
    pub(crate) fn reached(&mut self) {
        self.throttle = WarningThrottle::default();
        if self.clear_notice() {
            tracing::info!("connected to a control node");
        }
    }

    /// Clears the notice, and returns whether there was one.
    fn clear_notice(&mut self) -> bool {
        self.notice.take().is_some()
            && self.notices.clear(|notice| matches!(notice, Notice::Unreached { .. }))
    }

    /// Reports that no control node is reachable for these reasons. Must be called periodically while that
    /// lasts.
    pub(crate) fn report(&mut self, reasons: &Reasons) {
        let is_due = self.throttle.should_warn(Instant::now(), reasons);
        if reasons.why.is_empty() {
            // No control node is expected, or one has responded and is deciding on admission.
            self.clear_notice();
            return;
        }
        if self.throttle.warned_at.is_none() {
            return;
        }
        let message = describe(self.role, &reasons.why);
        let since_unix_ms =
            self.notice.as_ref().map_or_else(|| self.wall_clock.unix_ms(), |(_, since)| *since);
        if self.notice.as_ref().is_none_or(|(shown, _)| *shown != message) {
            self.notices.set(Notice::Unreached { since_unix_ms, reason: message.clone() });
            self.notice = Some((message.clone(), since_unix_ms));
        }
        if is_due {
            tracing::warn!("{message}");
        }
    }
}

fn describe(role: Role, why: &BTreeMap<String, String>) -> String {
    let mut text = match role {
        Role::Control => "this node reaches no other control node",
        _ => "this worker reaches no control node",
    }
    .to_owned();
    for (number, (address, why)) in why.iter().take(SHOWN_MAX).enumerate() {
        text.push_str(if number == 0 { ": " } else { " | " });
        text.push_str(&format!("{address}: {why}"));
    }
    if let Some(more @ 1..) = why.len().checked_sub(SHOWN_MAX) {
        text.push_str(&format!(" | and {more} more"));
    }
    text
}

/// Describes a dial error without its address, for a list that already shows the address.
pub(crate) fn reason(error: &DialError) -> String {
    match error {
        DialError::Unreachable { why, .. } => why.clone(),
        error => error.to_string(),
    }
}

/// The result of a worker's last dial of each target. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Dials(Arc<Mutex<DialResults>>);

#[derive(Default)]
struct DialResults {
    failures: SortedMap<DialTarget, Option<String>>,
    /// The node that last responded at each target.
    nodes: SortedMap<DialTarget, NodeId>,
}

/// Inserts a value for a target, unless the target is new and the map is full.
fn insert_bounded<T>(targets: &mut SortedMap<DialTarget, T>, target: DialTarget, value: T) {
    if targets.len() < TARGETS_MAX || targets.contains_key(&target) {
        targets.insert(target, value);
    }
}

impl Dials {
    fn lock(&self) -> MutexGuard<'_, DialResults> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note(&self, target: DialTarget, dialled: Result<&NodeId, &DialError>) {
        let mut dials = self.lock();
        insert_bounded(&mut dials.failures, target, dialled.err().map(reason));
        if let Ok(node) = dialled {
            insert_bounded(&mut dials.nodes, target, node.clone());
        }
    }

    /// Forgets all failed connection attempts. Called once the worker has an owner.
    pub(crate) fn clear(&self) {
        self.lock().failures.clear();
    }

    /// Returns the dial status of the `known` targets and of any others that were tried.
    pub(crate) fn sockets(&self, known: &[DialTarget]) -> Vec<SocketView> {
        let dials = self.lock();
        let tried = dials.failures.keys().chain(dials.nodes.keys());
        let targets: SortedSet<DialTarget> = known.iter().take(TARGETS_MAX).chain(tried).copied().collect();
        let view = |target: DialTarget| SocketView {
            socket: target.socket,
            node: dials.nodes.get(&target).cloned(),
            error: dials.failures.get(&target).cloned().flatten(),
        };
        targets.into_iter().map(view).collect()
    }

    /// Returns the reasons for the failed dials, and whether any `known` target has not been tried yet.
    pub(crate) fn reasons(&self, known: &[DialTarget]) -> Reasons {
        let dials = &self.lock().failures;
        let failed = dials.iter().filter_map(|(target, why)| Some((target.to_string(), why.clone()?)));
        Reasons {
            why: failed.collect(),
            is_incomplete: known.iter().take(TARGETS_MAX).any(|target| !dials.contains_key(target)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::environment::SystemWallClock;

    fn reasons(why: &[(&str, &str)]) -> Reasons {
        let why = why.iter().map(|(address, why)| ((*address).to_owned(), (*why).to_owned()));
        Reasons { why: why.collect(), is_incomplete: false }
    }

    #[test]
    fn warning_is_repeated_only_for_a_new_reason_or_after_an_hour() {
        let (start, mut throttle) = (Instant::now(), WarningThrottle::default());
        let mut warns =
            |seconds, why: &Reasons| throttle.should_warn(start + Duration::from_secs(seconds), why);
        let refused = reasons(&[("a:1", "nobody listens there"), ("b:1", "wrong secret")]);
        assert!(!warns(0, &refused) && !warns(9, &refused) && warns(10, &refused));
        assert!(!warns(11, &refused) && !warns(600, &refused));
        let other = reasons(&[("a:1", "nobody answers"), ("b:1", "wrong secret")]);
        assert!(warns(601, &other) && !warns(602, &other));
        // A reason that flaps is not new each time.
        assert!(!warns(700, &refused) && !warns(800, &other));
        assert!(warns(601 + 3_600, &other) && !warns(602 + 3_600, &refused));
    }

    #[test]
    fn warning_waits_for_untried_addresses_and_needs_a_reason() {
        let (start, mut throttle) = (Instant::now(), WarningThrottle::default());
        let incomplete = Reasons { is_incomplete: true, ..reasons(&[("a:1", "no answer")]) };
        assert!(!throttle.should_warn(start, &incomplete));
        assert!(!throttle.should_warn(start + Duration::from_secs(29), &incomplete));
        assert!(!throttle.should_warn(start + Duration::from_secs(30), &reasons(&[])));
        assert!(throttle.should_warn(start + Duration::from_secs(30), &incomplete));
    }

    #[tokio::test(start_paused = true)]
    async fn notice_lasts_as_long_as_there_is_a_reason() {
        let notices = NoticeRegistry::default();
        let mut reporter =
            ConnectivityReporter::new(Role::Control, notices.clone(), Arc::new(SystemWallClock));
        let shown = || notices.read().borrow().iter().map(ToString::to_string).collect::<Vec<_>>();
        let refused = reasons(&[("a:1", "nobody listens there")]);
        reporter.report(&refused);
        assert!(shown().is_empty());
        tokio::time::advance(REPORT_DELAY).await;
        reporter.report(&refused);
        assert_eq!(shown(), ["this node reaches no other control node: a:1: nobody listens there"]);
        reporter.report(&reasons(&[("a:1", "nobody answers")]));
        assert_eq!(shown(), ["this node reaches no other control node: a:1: nobody answers"]);
        reporter.report(&reasons(&[]));
        assert!(shown().is_empty(), "the other control node has left");
        reporter.report(&refused);
        assert_eq!(shown().len(), 1);
        reporter.reached();
        assert!(shown().is_empty());
    }

    #[test]
    fn message_lists_addresses_up_to_a_limit() {
        let few = reasons(&[("a:1", "no answer"), ("b:1", "wrong secret")]).why;
        assert_eq!(
            describe(Role::Worker, &few),
            "this worker reaches no control node: a:1: no answer | b:1: wrong secret"
        );
        let many = (0..20).map(|n| (format!("a:{n:02}"), "no".to_owned())).collect();
        assert!(describe(Role::Control, &many).ends_with("a:15: no | and 4 more"));
    }
}
