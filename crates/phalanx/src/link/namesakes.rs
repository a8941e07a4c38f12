//! Reports name conflicts to operators, and applies a dial backoff to a node that was refused because of one.
//!
//! `links` and `admission` decide which of two boots keeps a name. The deciding node broadcasts the conflict
//! as news with a reserved name, which older versions show as an ordinary event. The control nodes and the
//! nodes with that name show a notice while the conflict lasts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId};
use phalanx_jobs::Spawn as _;
use tokio::time::{Instant, sleep_until};

use crate::runtime::environment::WallClock;
use crate::runtime::notice::{Notice, NoticeBoard};
use crate::runtime::spawn::NodeSpawn;

/// The prefix of the name of news about a name conflict. The refused boot follows it.
const NEWS_PREFIX: &str = "=one-name-twice ";

/// The initial dial backoff of a node that was refused. The maximum follows.
const REST_MIN: Duration = Duration::from_secs(5);
const REST_MAX: Duration = Duration::from_secs(20);

/// How long a conflict is kept after it was last reported. The refused node retries sooner than this.
const KEPT: Duration = Duration::from_secs(60);

/// The minimum interval between broadcasts about one name, which thousands of cloned machines may share.
const NEWS_PAUSE: Duration = Duration::from_secs(10);

/// The maximum number of conflicts that a node tracks and reports.
const NAMES_MAX: usize = 8;

/// The advice that ends each message about a name conflict.
const REMEDY: &str =
    "stop one of them, or give it another name (`node`); a cloned machine also needs its own data directory";

/// The name conflicts that a node knows of, and its own backoff after a refusal. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Namesakes(Arc<Inner>);

struct Inner {
    me: NodeId,
    notices: NoticeBoard,
    wall_clock: Arc<dyn WallClock>,
    spawn: Arc<NodeSpawn>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    names: BTreeMap<NodeId, Shared>,
    /// Whether the task that expires conflicts is running. There is only one, because a clone can dial any
    /// number of times.
    is_swept: bool,
    /// How often this node has been refused since it was last admitted.
    refusals: u32,
    rests_until: Option<Instant>,
}

/// A name that two nodes use.
struct Shared {
    who: String,
    since_unix_ms: u64,
    until: Instant,
    published_at: Option<Instant>,
}

impl Namesakes {
    pub(crate) fn new(
        me: NodeId,
        notices: NoticeBoard,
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
    pub(crate) fn note(&self, name: &NodeId, who: &str) {
        let (now, unix_ms) = (Instant::now(), self.0.wall_clock.unix_ms());
        let (is_news, is_swept) = {
            let mut state = self.state();
            let before = state.names.remove(name);
            if before.is_none() && state.names.len() >= NAMES_MAX {
                return;
            }
            let is_news = before.is_none();
            let (since_unix_ms, published_at) =
                before.map_or((unix_ms, None), |before| (before.since_unix_ms, before.published_at));
            let shared = Shared { who: who.to_owned(), since_unix_ms, until: now + KEPT, published_at };
            state.names.insert(name.clone(), shared);
            (is_news, std::mem::replace(&mut state.is_swept, true))
        };
        if is_news {
            tracing::warn!("two nodes are called {name}: {who}; {REMEDY}");
        }
        self.show();
        if !is_swept {
            self.0.spawn.spawn(Box::pin(self.clone().forget_old()));
        }
    }

    /// Expires each conflict [`CONFLICT_TTL`] after its last report, and returns when none is left.
    async fn forget_old(self) {
        while let Some(until) = self.next_to_forget() {
            sleep_until(until).await;
            let now = Instant::now();
            self.state().names.retain(|_, shared| shared.until > now);
            self.show();
        }
    }

    /// Returns when the next conflict expires. If there is none, marks the expiry task as finished, so that
    /// the next conflict starts a new one.
    fn next_to_forget(&self) -> Option<Instant> {
        let mut state = self.state();
        let until = state.names.values().map(|shared| shared.until).min();
        state.is_swept = until.is_some();
        until
    }

    /// Updates the single notice that lists all conflicts, or clears it if there are none.
    fn show(&self) {
        let state = self.state();
        let since_unix_ms = state.names.values().map(|shared| shared.since_unix_ms).min();
        let Some(since_unix_ms) = since_unix_ms else {
            drop(state);
            self.0.notices.take_down(|notice| matches!(notice, Notice::NameTwice { .. }));
            return;
        };
        let told =
            state.names.iter().map(|(name, shared)| format!("two nodes are called {name}: {}", shared.who));
        let reason = format!("{}; {REMEDY}", told.collect::<Vec<_>>().join("; "));
        drop(state);
        self.0.notices.put_up(Notice::NameTwice { since_unix_ms, reason });
    }

    /// Returns the name of the news that reports a refused boot. Returns `None` if the conflict is unknown or
    /// was broadcast recently.
    pub(crate) fn news(&self, refused: &Boot) -> Option<String> {
        let now = Instant::now();
        let mut state = self.state();
        let shared = state.names.get_mut(&refused.node)?;
        if shared.published_at.is_some_and(|at| now < at + NEWS_PAUSE) {
            return None;
        }
        shared.published_at = Some(now);
        Some(format!("{NEWS_PREFIX}{}@{:x}", refused.node, refused.generation.as_u64()))
    }

    /// Parses the refused boot from a news name. Returns `None` if the news is not about a name conflict.
    pub(crate) fn refused(news: &str) -> Option<Boot> {
        let (node, generation) = news.strip_prefix(NEWS_PREFIX)?.rsplit_once('@')?;
        let generation = Generation::from_u64(u64::from_str_radix(generation, 16).ok()?);
        Some(Boot { node: NodeId::new(node).ok()?, generation })
    }

    /// Handles this node's refusal because a live node has its name: records the conflict, and backs off
    /// exponentially from dialling.
    pub(crate) fn handle_refused(&self, who: &str) {
        self.rest();
        self.note(&self.0.me, who);
    }

    /// Handles this worker's refusal because it is not authorized to use its name: shows a notice, and backs
    /// off exponentially from dialling.
    pub(crate) fn handle_not_let_in(&self, why: &str) {
        self.rest();
        let is_known = self.0.notices.take_down(|notice| matches!(notice, Notice::NotLetIn { .. }));
        let notice = Notice::NotLetIn { since_unix_ms: self.0.wall_clock.unix_ms(), reason: why.to_owned() };
        if !is_known {
            tracing::warn!("{notice}");
        }
        self.0.notices.put_up(notice);
    }

    fn rest(&self) {
        let mut state = self.state();
        let rest = REST_MIN.saturating_mul(1 << state.refusals.min(8)).min(REST_MAX);
        state.refusals += 1;
        state.rests_until = Some(Instant::now() + rest);
    }

    /// Returns the end of the current dial backoff, if there is one.
    pub(crate) fn rests_until(&self) -> Option<Instant> {
        self.state().rests_until.filter(|until| *until > Instant::now())
    }

    /// Whether this node was refused and has not been admitted since.
    pub(crate) fn is_refused(&self) -> bool {
        self.state().refusals > 0
    }

    /// Clears the backoff and the notices about this node's own name, after a control node has admitted it.
    pub(crate) fn handle_taken(&self) {
        {
            let mut state = self.state();
            (state.refusals, state.rests_until) = (0, None);
            state.names.remove(&self.0.me);
        }
        self.0.notices.take_down(|notice| matches!(notice, Notice::NotLetIn { .. }));
        self.show();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::environment::{Environment, SystemWallClock};

    fn namesakes() -> (Namesakes, NoticeBoard) {
        let (notices, environment) = (NoticeBoard::default(), Environment::real().unwrap());
        let spawn = Arc::new(NodeSpawn::new(environment.spawn));
        let me = NodeId::new("camera-7").unwrap();
        (Namesakes::new(me, notices.clone(), Arc::new(SystemWallClock), spawn), notices)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_refused_rests_longer_each_time_and_its_notice_goes_when_it_is_taken() {
        let (namesakes, notices) = namesakes();
        for rest in [5, 10, 20, 20] {
            let begin = Instant::now();
            namesakes.handle_refused("the one at a:1 stays, the one at b:1 is refused");
            assert_eq!(namesakes.rests_until(), Some(begin + Duration::from_secs(rest)));
        }
        let told = notices.read().borrow().iter().map(ToString::to_string).collect::<Vec<_>>();
        assert!(told.len() == 1 && told[0].contains("called camera-7: the one at a:1 stays"), "{told:?}");
        namesakes.handle_taken();
        assert!(notices.read().borrow().is_empty() && namesakes.rests_until().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_forgotten_a_while_after_it_was_heard_of_last() {
        let (namesakes, notices) = namesakes();
        let node = NodeId::new("camera-8").unwrap();
        // The node's threads do not use this test's paused clock, so the test runs the expiry task itself.
        namesakes.state().is_swept = true;
        let begin = Instant::now();
        namesakes.note(&node, "who");
        let heard_again = async {
            sleep_until(begin + KEPT / 2).await;
            namesakes.note(&node, "who");
        };
        tokio::join!(namesakes.clone().forget_old(), heard_again);
        assert_eq!(begin.elapsed().as_secs(), (KEPT + KEPT / 2).as_secs());
        assert!(
            notices.read().borrow().is_empty() && !namesakes.state().is_swept,
            "the next conflict must start a new expiry task"
        );
    }

    #[tokio::test]
    async fn the_news_name_the_boot_and_are_rare() {
        let (namesakes, _) = namesakes();
        let node = NodeId::new("camera-8").unwrap();
        let refused = Boot { node: node.clone(), generation: Generation::from_u64(0xabcd) };
        assert_eq!(namesakes.news(&refused), None, "the conflict is not known yet");
        namesakes.note(&node, "who");
        let news = namesakes.news(&refused).unwrap();
        assert_eq!(Namesakes::refused(&news), Some(refused.clone()));
        assert_eq!(namesakes.news(&refused), None, "the conflict was just broadcast");
        assert_eq!(Namesakes::refused("deployed"), None);
    }
}
