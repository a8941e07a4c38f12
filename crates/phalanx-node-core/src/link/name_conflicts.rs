//! Reports name conflicts to operators, and applies a dial backoff to a node that was refused because of one.
//!
//! `links` and `admission` decide which of two boots keeps a name. The deciding node broadcasts the conflict
//! as news with a reserved name, which older versions show as an ordinary event. The control nodes and the
//! nodes with that name show a notice while the conflict lasts.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId};
use phalanx_jobs::Spawn as _;
use tokio::time::{Instant, sleep_until};

use crate::runtime::environment::WallClock;
use crate::runtime::notice::{Notice, NoticeRegistry};
use crate::runtime::spawn::NodeSpawn;

/// The initial dial backoff of a node that was refused because of a name conflict. The backoff grows up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(20);

/// How long a conflict is kept after it was last reported. The refused node retries sooner than this.
const CONFLICT_TTL: Duration = Duration::from_secs(60);

/// The minimum interval between two broadcasts about the same name conflict. Broadcasts are limited because
/// thousands of cloned machines may share one name.
const NEWS_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of conflicts that a node tracks and reports.
const NAMES_MAX: usize = 8;

/// The advice that ends each message about a name conflict.
const REMEDY: &str =
    "stop one of them, or give it another name (`node`); a cloned machine also needs its own data directory";

/// The name conflicts that a node knows of, and its own backoff after a refusal. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NameConflicts(Arc<Inner>);

struct Inner {
    me: NodeId,
    notices: NoticeRegistry,
    wall_clock: Arc<dyn WallClock>,
    spawn: Arc<NodeSpawn>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    names: SortedMap<NodeId, Conflict>,
    /// Whether the task that expires conflicts is running. One task handles all conflicts, so that a clone
    /// that keeps dialling cannot start an unbounded number of tasks.
    is_expiry_running: bool,
    /// How often this node has been refused since it was last admitted.
    refusals: u32,
    backoff_until: Option<Instant>,
}

/// A name that two nodes use.
struct Conflict {
    details: String,
    since_unix_ms: u64,
    until: Instant,
    published_at: Option<Instant>,
}

impl NameConflicts {
    pub(crate) fn new(
        me: NodeId,
        notices: NoticeRegistry,
        wall_clock: Arc<dyn WallClock>,
        spawn: Arc<NodeSpawn>,
    ) -> Self {
        Self(Arc::new(Inner { me, notices, wall_clock, spawn, state: Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a conflict over `name`. `details` gives the locations of both nodes. Logs it once, and shows a
    /// notice while it lasts.
    pub(crate) fn note(&self, name: &NodeId, details: &str) {
        let (now, unix_ms) = (Instant::now(), self.0.wall_clock.unix_ms());
        let (is_new, is_expiry_running) = {
            let mut state = self.state();
            let before = state.names.remove(name);
            if before.is_none() && state.names.len() >= NAMES_MAX {
                return;
            }
            let is_new = before.is_none();
            let (since_unix_ms, published_at) =
                before.map_or((unix_ms, None), |before| (before.since_unix_ms, before.published_at));
            let conflict = Conflict {
                details: details.to_owned(),
                since_unix_ms,
                until: now + CONFLICT_TTL,
                published_at,
            };
            state.names.insert(name.clone(), conflict);
            (is_new, std::mem::replace(&mut state.is_expiry_running, true))
        };
        if is_new {
            tracing::warn!("two nodes are called {name}: {details}; {REMEDY}");
        }
        self.update_notice();
        if !is_expiry_running {
            self.0.spawn.spawn(Box::pin(self.clone().expire_conflicts()));
        }
    }

    /// Expires each conflict [`CONFLICT_TTL`] after its last report, and returns when none is left.
    async fn expire_conflicts(self) {
        while let Some(until) = self.next_expiry() {
            sleep_until(until).await;
            let now = Instant::now();
            self.state().names.retain(|_, conflict| conflict.until > now);
            self.update_notice();
        }
    }

    /// Returns when the next name conflict expires. If no conflict is left, marks the expiry task as
    /// finished, so that the next conflict starts a new task.
    fn next_expiry(&self) -> Option<Instant> {
        let mut state = self.state();
        let until = state.names.values().map(|conflict| conflict.until).min();
        state.is_expiry_running = until.is_some();
        until
    }

    /// Updates the single notice that lists all conflicts, or clears it if there are none.
    fn update_notice(&self) {
        let state = self.state();
        let since_unix_ms = state.names.values().map(|conflict| conflict.since_unix_ms).min();
        let Some(since_unix_ms) = since_unix_ms else {
            drop(state);
            self.0.notices.clear(|notice| matches!(notice, Notice::NameTwice { .. }));
            return;
        };
        let messages = state
            .names
            .iter()
            .map(|(name, conflict)| format!("two nodes are called {name}: {}", conflict.details));
        let reason = format!("{}; {REMEDY}", messages.collect::<Vec<_>>().join("; "));
        drop(state);
        self.0.notices.set(Notice::NameTwice { since_unix_ms, reason });
    }

    /// Returns the name of the broadcast message which announces that the process `refused` was refused
    /// because its node name is in use. Returns `None` if the conflict is unknown or was broadcast recently.
    pub(crate) fn news(&self, refused: &Boot) -> Option<String> {
        let now = Instant::now();
        let mut state = self.state();
        let conflict = state.names.get_mut(&refused.node)?;
        if conflict.published_at.is_some_and(|at| now < at + NEWS_INTERVAL) {
            return None;
        }
        conflict.published_at = Some(now);
        Some(crate::compat::conflict_news(refused))
    }

    /// Handles a peer's refusal to admit this node because another live node has the same name. Records the
    /// conflict, and delays further dials with exponential backoff.
    pub(crate) fn handle_refused(&self, details: &str) {
        self.backoff();
        self.note(&self.0.me, details);
    }

    /// Handles the cluster's refusal of this worker because the worker is not authorized to use its name.
    /// Shows a notice, and delays further dials with exponential backoff.
    pub(crate) fn handle_unauthorized(&self, why: &str) {
        self.backoff();
        let is_known = self.0.notices.clear(|notice| matches!(notice, Notice::NotLetIn { .. }));
        let notice = Notice::NotLetIn { since_unix_ms: self.0.wall_clock.unix_ms(), reason: why.to_owned() };
        if !is_known {
            tracing::warn!("{notice}");
        }
        self.0.notices.set(notice);
    }

    fn backoff(&self) {
        let mut state = self.state();
        let backoff = BACKOFF_MIN.saturating_mul(1 << state.refusals.min(8)).min(BACKOFF_MAX);
        state.refusals += 1;
        state.backoff_until = Some(Instant::now() + backoff);
    }

    /// Returns the time until which this node must not dial, because it was refused over a name conflict.
    /// Returns `None` if no such backoff is in effect.
    pub(crate) fn backoff_until(&self) -> Option<Instant> {
        self.state().backoff_until.filter(|until| *until > Instant::now())
    }

    /// Whether this node was refused because another node has the same name, and has not been admitted since.
    pub(crate) fn is_refused(&self) -> bool {
        self.state().refusals > 0
    }

    /// Handles a control node admitting this node. Clears the dial backoff, and the notices that reported a
    /// conflict over this node's name.
    pub(crate) fn handle_admitted(&self) {
        {
            let mut state = self.state();
            (state.refusals, state.backoff_until) = (0, None);
            state.names.remove(&self.0.me);
        }
        self.0.notices.clear(|notice| matches!(notice, Notice::NotLetIn { .. }));
        self.update_notice();
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::Generation;

    use super::*;
    use crate::runtime::environment::{Environment, SystemWallClock};

    fn name_conflicts() -> (NameConflicts, NoticeRegistry) {
        let (notices, environment) = (NoticeRegistry::default(), Environment::real().unwrap());
        let spawn = Arc::new(NodeSpawn::new(environment.spawn));
        let me = NodeId::new("camera-7").unwrap();
        (NameConflicts::new(me, notices.clone(), Arc::new(SystemWallClock), spawn), notices)
    }

    #[tokio::test(start_paused = true)]
    async fn refused_node_backs_off_exponentially_and_admission_clears_its_notice() {
        let (conflicts, notices) = name_conflicts();
        for backoff in [5, 10, 20, 20] {
            let begin = Instant::now();
            conflicts.handle_refused("the one at a:1 stays, the one at b:1 is refused");
            assert_eq!(conflicts.backoff_until(), Some(begin + Duration::from_secs(backoff)));
        }
        let shown = notices.read().borrow().iter().map(ToString::to_string).collect::<Vec<_>>();
        assert!(shown.len() == 1 && shown[0].contains("called camera-7: the one at a:1 stays"), "{shown:?}");
        conflicts.handle_admitted();
        assert!(notices.read().borrow().is_empty() && conflicts.backoff_until().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn conflict_expires_after_its_last_report() {
        let (conflicts, notices) = name_conflicts();
        let node = NodeId::new("camera-8").unwrap();
        // The node's threads do not use this test's paused clock, so the test runs the expiry task itself.
        conflicts.state().is_expiry_running = true;
        let begin = Instant::now();
        conflicts.note(&node, "who");
        let reported_again = async {
            sleep_until(begin + CONFLICT_TTL / 2).await;
            conflicts.note(&node, "who");
        };
        tokio::join!(conflicts.clone().expire_conflicts(), reported_again);
        assert_eq!(begin.elapsed().as_secs(), (CONFLICT_TTL + CONFLICT_TTL / 2).as_secs());
        assert!(
            notices.read().borrow().is_empty() && !conflicts.state().is_expiry_running,
            "the next conflict must start a new expiry task"
        );
    }

    #[tokio::test]
    async fn news_names_the_refused_boot_and_is_rate_limited() {
        let (conflicts, _) = name_conflicts();
        let node = NodeId::new("camera-8").unwrap();
        let refused = Boot { node: node.clone(), generation: Generation::from_u64(0xabcd) };
        assert_eq!(conflicts.news(&refused), None, "the conflict is not known yet");
        conflicts.note(&node, "who");
        let news = conflicts.news(&refused).unwrap();
        assert_eq!(crate::compat::refused_boot(&news), Some(refused.clone()));
        assert_eq!(conflicts.news(&refused), None, "the conflict was just broadcast");
        assert_eq!(crate::compat::refused_boot("deployed"), None);
    }
}
