//! Reports that a node cannot reach any control node, with the reason for each address that it has tried.
//!
//! One warning covers all addresses, after a delay that lets transient failures pass. It is repeated only for
//! a new reason or after a long time. The node's notice always has the current reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{NodeId, Role};
use phalanx_transport::DialError;
use tokio::time::Instant;

use super::mesh::SocketView;
use super::place::Place;
use crate::runtime::environment::WallClock;
use crate::runtime::notice::{Notice, NoticeBoard};

/// How long all control nodes must be unreachable before the node reports it.
const PATIENCE: Duration = Duration::from_secs(10);

/// The delay before the first report if some addresses have not been tried yet.
const PATIENCE_MAX: Duration = Duration::from_secs(30);

/// The minimum interval between warnings. Several reasons often change together.
const PAUSE: Duration = Duration::from_secs(10);

/// The interval at which an unchanged warning is repeated.
const REPEATED_AFTER: Duration = Duration::from_secs(3_600);

/// The maximum number of addresses in one warning.
const SHOWN_MAX: usize = 16;

/// The maximum number of dial targets that a worker tracks: several times as many as it tries in one round.
const PLACES_MAX: usize = 256;

/// The reason why no control node was reached at each address or host name that was tried.
#[derive(Debug, Default)]
pub(crate) struct Reasons {
    pub(crate) why: BTreeMap<String, String>,
    /// Whether some known addresses have not been tried yet.
    pub(crate) is_incomplete: bool,
}

/// Decides when to log a warning that no control node is reachable.
#[derive(Debug, Default)]
struct Telling {
    since: Option<Instant>,
    told_at: Option<Instant>,
    told: BTreeSet<(String, String)>,
}

impl Telling {
    /// Records that no control node is reachable for these reasons. Returns whether to log a warning now.
    fn look(&mut self, now: Instant, reasons: &Reasons) -> bool {
        let since = *self.since.get_or_insert(now);
        let patience = if reasons.is_incomplete { PATIENCE_MAX } else { PATIENCE };
        let is_news = || {
            let mut pairs = reasons.why.iter();
            pairs.any(|(address, why)| !self.told.contains(&(address.clone(), why.clone())))
        };
        let is_due = match self.told_at {
            None => now - since >= patience,
            Some(told_at) => now - told_at >= REPEATED_AFTER || (now - told_at >= PAUSE && is_news()),
        };
        if !is_due || reasons.why.is_empty() {
            return false;
        }
        self.told_at = Some(now);
        if self.told.len() > PLACES_MAX {
            self.told.clear();
        }
        self.told.extend(reasons.why.clone());
        true
    }
}

/// Logs a warning and shows a notice while a node cannot reach any control node.
pub(crate) struct Unreached {
    role: Role,
    notices: NoticeBoard,
    wall_clock: Arc<dyn WallClock>,
    telling: Telling,
    /// The text of the current notice, and when it was first shown, in Unix milliseconds.
    notice: Option<(String, u64)>,
}

impl Unreached {
    pub(crate) fn new(role: Role, notices: NoticeBoard, wall_clock: Arc<dyn WallClock>) -> Self {
        Self { role, notices, wall_clock, telling: Telling::default(), notice: None }
    }

    /// Records that a control node was reached, and clears the notice.
    pub(crate) fn reached(&mut self) {
        self.telling = Telling::default();
        if self.take_down() {
            tracing::info!("connected to a control node");
        }
    }

    /// Clears the notice, and returns whether there was one.
    fn take_down(&mut self) -> bool {
        self.notice.take().is_some()
            && self.notices.take_down(|notice| matches!(notice, Notice::Unreached { .. }))
    }

    /// Reports that no control node is reachable for these reasons. Must be called periodically while that
    /// lasts.
    pub(crate) fn look(&mut self, reasons: &Reasons) {
        let is_due = self.telling.look(Instant::now(), reasons);
        if reasons.why.is_empty() {
            // No control node is expected, or one has responded and is deciding on admission.
            self.take_down();
            return;
        }
        if self.telling.told_at.is_none() {
            return;
        }
        let words = words(self.role, &reasons.why);
        let since_unix_ms =
            self.notice.as_ref().map_or_else(|| self.wall_clock.unix_ms(), |(_, since)| *since);
        if self.notice.as_ref().is_none_or(|(told, _)| *told != words) {
            self.notices.put_up(Notice::Unreached { since_unix_ms, reason: words.clone() });
            self.notice = Some((words.clone(), since_unix_ms));
        }
        if is_due {
            tracing::warn!("{words}");
        }
    }
}

fn words(role: Role, why: &BTreeMap<String, String>) -> String {
    let mut words = match role {
        Role::Control => "this node reaches no other control node",
        _ => "this worker reaches no control node",
    }
    .to_owned();
    for (number, (address, why)) in why.iter().take(SHOWN_MAX).enumerate() {
        words.push_str(if number == 0 { ": " } else { " | " });
        words.push_str(&format!("{address}: {why}"));
    }
    if let Some(more @ 1..) = why.len().checked_sub(SHOWN_MAX) {
        words.push_str(&format!(" | and {more} more"));
    }
    words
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
pub(crate) struct Dials(Arc<Mutex<Dialled>>);

#[derive(Default)]
struct Dialled {
    failures: BTreeMap<Place, Option<String>>,
    /// The node that last responded at each target.
    nodes: BTreeMap<Place, NodeId>,
}

/// Inserts a value for a target, unless the target is new and the map is full.
fn keep<T>(places: &mut BTreeMap<Place, T>, place: Place, value: T) {
    if places.len() < PLACES_MAX || places.contains_key(&place) {
        places.insert(place, value);
    }
}

impl Dials {
    fn lock(&self) -> MutexGuard<'_, Dialled> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note(&self, place: Place, dialled: Result<&NodeId, &DialError>) {
        let mut dials = self.lock();
        keep(&mut dials.failures, place, dialled.err().map(reason));
        if let Ok(node) = dialled {
            keep(&mut dials.nodes, place, node.clone());
        }
    }

    /// Forgets all failures, once the worker has an owner.
    pub(crate) fn clear(&self) {
        self.lock().failures.clear();
    }

    /// Returns the dial status of the `known` targets and of any others that were tried.
    pub(crate) fn sockets(&self, known: &[Place]) -> Vec<SocketView> {
        let dials = self.lock();
        let tried = dials.failures.keys().chain(dials.nodes.keys());
        let places: BTreeSet<Place> = known.iter().take(PLACES_MAX).chain(tried).copied().collect();
        let view = |place: Place| SocketView {
            socket: place.socket,
            node: dials.nodes.get(&place).cloned(),
            error: dials.failures.get(&place).cloned().flatten(),
        };
        places.into_iter().map(view).collect()
    }

    /// Returns the reasons for the failed dials, and whether any `known` target has not been tried yet.
    pub(crate) fn reasons(&self, known: &[Place]) -> Reasons {
        let dials = &self.lock().failures;
        let failed = dials.iter().filter_map(|(place, why)| Some((place.to_string(), why.clone()?)));
        Reasons {
            why: failed.collect(),
            is_incomplete: known.iter().take(PLACES_MAX).any(|place| !dials.contains_key(place)),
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
    fn it_is_told_once_until_there_is_another_reason() {
        let (start, mut telling) = (Instant::now(), Telling::default());
        let mut look = |seconds, why: &Reasons| telling.look(start + Duration::from_secs(seconds), why);
        let refused = reasons(&[("a:1", "nobody listens there"), ("b:1", "wrong secret")]);
        assert!(!look(0, &refused) && !look(9, &refused) && look(10, &refused));
        assert!(!look(11, &refused) && !look(600, &refused));
        let other = reasons(&[("a:1", "nobody answers"), ("b:1", "wrong secret")]);
        assert!(look(601, &other) && !look(602, &other));
        // A reason that flaps is not new each time.
        assert!(!look(700, &refused) && !look(800, &other));
        assert!(look(601 + 3_600, &other) && !look(602 + 3_600, &refused));
    }

    #[test]
    fn what_is_not_tried_yet_is_waited_for_and_no_reason_is_no_word() {
        let (start, mut telling) = (Instant::now(), Telling::default());
        let incomplete = Reasons { is_incomplete: true, ..reasons(&[("a:1", "no answer")]) };
        assert!(!telling.look(start, &incomplete));
        assert!(!telling.look(start + Duration::from_secs(29), &incomplete));
        assert!(!telling.look(start + Duration::from_secs(30), &reasons(&[])));
        assert!(telling.look(start + Duration::from_secs(30), &incomplete));
    }

    #[tokio::test(start_paused = true)]
    async fn the_notice_is_there_for_as_long_as_there_is_a_reason() {
        let notices = NoticeBoard::default();
        let mut unreached = Unreached::new(Role::Control, notices.clone(), Arc::new(SystemWallClock));
        let told = || notices.read().borrow().iter().map(ToString::to_string).collect::<Vec<_>>();
        let refused = reasons(&[("a:1", "nobody listens there")]);
        unreached.look(&refused);
        assert!(told().is_empty());
        tokio::time::advance(PATIENCE).await;
        unreached.look(&refused);
        assert_eq!(told(), ["this node reaches no other control node: a:1: nobody listens there"]);
        unreached.look(&reasons(&[("a:1", "nobody answers")]));
        assert_eq!(told(), ["this node reaches no other control node: a:1: nobody answers"]);
        unreached.look(&reasons(&[]));
        assert!(told().is_empty(), "the other control node has left");
        unreached.look(&refused);
        assert_eq!(told().len(), 1);
        unreached.reached();
        assert!(told().is_empty());
    }

    #[test]
    fn the_words_name_each_address_and_are_not_endless() {
        let few = reasons(&[("a:1", "no answer"), ("b:1", "wrong secret")]).why;
        assert_eq!(
            words(Role::Worker, &few),
            "this worker reaches no control node: a:1: no answer | b:1: wrong secret"
        );
        let many = (0..20).map(|n| (format!("a:{n:02}"), "no".to_owned())).collect();
        assert!(words(Role::Control, &many).ends_with("a:15: no | and 4 more"));
    }
}
