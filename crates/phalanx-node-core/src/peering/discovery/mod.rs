//! Runs a node's discovery strategies until it stops. Each runs at its own interval, and a failure discards
//! nothing that it or another strategy has found.
//!
//! `results` merges what they find, and `announcer` announces a control node through them.

mod announcer;
mod results;
mod view;

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use phalanx_base::Entropy;
use phalanx_discovery::{Discover, DiscoverContext, DiscoverError, DynDiscover, Journal, Refresh};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

pub(crate) use announcer::announce;
pub(crate) use results::DiscoveryResults;
use results::{LookupResult, unresolved};
pub use view::{DiscoveryView, SocketView, StrategyView};

/// The minimum interval between lookups once a node is connected. Lookups continue so that the halves of a
/// split cluster find each other.
const REFRESH_WHEN_CONNECTED: Duration = Duration::from_secs(30);

/// The timeout for one lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum backoff after failures. Each failure doubles the backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The minimum interval between lookups, however often a strategy signals a change.
const LOOKUP_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The capacity of the queue of lookup results for the dialling task.
const RESULT_QUEUE_MAX: usize = 16;

/// The task that runs the lookups of all discovery strategies.
pub(crate) struct Discovery {
    strategies: Vec<DynDiscover>,
    context: DiscoverContext,
    /// Whether the node is connected. Lookups are less frequent while it is.
    connected: watch::Receiver<bool>,
    lookups: mpsc::Sender<LookupResult>,
}

impl Discovery {
    /// Creates the discovery task, and the receiver that merges its results.
    pub(crate) fn new(
        strategies: Vec<DynDiscover>,
        context: DiscoverContext,
        connected: watch::Receiver<bool>,
    ) -> (Self, DiscoveryResults) {
        let (lookups, receiver) = mpsc::channel(RESULT_QUEUE_MAX);
        let found = DiscoveryResults::new(&strategies, receiver);
        (Self { strategies, context, connected, lookups }, found)
    }

    /// Runs the lookups of all strategies repeatedly, until the receiver is dropped.
    pub(crate) async fn run(self) {
        join_all(self.strategies.iter().enumerate().map(|(number, strategy)| self.follow(number, strategy)))
            .await;
    }

    async fn follow(&self, number: usize, strategy: &DynDiscover) {
        let mut connected = self.connected.clone();
        let mut failures = 0;
        loop {
            // Watch for changes from before the lookup, so that none is missed in between.
            let mut changed = pin!(wait_for_change(strategy, &self.context));
            let journal = Journal::default();
            let context = self.context.clone().with_journal(journal.clone());
            let find = timeout(LOOKUP_TIMEOUT, catch_panic(strategy.find(&context)));
            let (found, has_changed) = {
                let mut find = pin!(find);
                tokio::select! {
                    biased;
                    found = &mut find => (found, false),
                    () = &mut changed => (find.await, true),
                }
            };
            let found = found.unwrap_or_else(|_| Err(DiscoverError::other("the lookup timed out")));
            failures = if found.is_ok() { 0 } else { failures + 1 };
            let found = found.inspect_err(|error| log_failure(failures, error));
            let found = found.map_err(|error| error.to_string());
            let result =
                LookupResult { strategy: number, found, unresolved: unresolved(&journal.attempts()) };
            if self.lookups.send(result).await.is_err() {
                return;
            }
            if !has_changed {
                let delay = self.next_delay(strategy.refresh(), failures, *connected.borrow_and_update());
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = sleep_maybe(delay) => continue,
                    () = wait_for_disconnect(&mut connected) => {}
                }
            }
            sleep(LOOKUP_INTERVAL_MIN).await;
        }
    }

    /// Returns the delay before the next lookup, or `None` to wait until something changes.
    fn next_delay(&self, refresh: Refresh, failures: u32, connected: bool) -> Option<Duration> {
        if failures > 0 {
            let base = match refresh {
                Refresh::Every(next_delay) => next_delay,
                Refresh::Once => LOOKUP_INTERVAL_MIN,
            };
            let longer = base.saturating_mul(1 << (failures - 1).min(16)).min(BACKOFF_MAX.max(base));
            return Some(jittered(longer, self.context.entropy.as_ref()));
        }
        match refresh {
            Refresh::Once => None,
            Refresh::Every(next_delay) if connected => {
                Some(jittered(next_delay.max(REFRESH_WHEN_CONNECTED), self.context.entropy.as_ref()))
            }
            Refresh::Every(next_delay) => Some(next_delay),
        }
    }
}

/// Turns a panic into an error. A strategy may be application code, and must not bring down the node.
async fn catch_panic<T>(call: impl Future<Output = Result<T, DiscoverError>>) -> Result<T, DiscoverError> {
    let outcome = AssertUnwindSafe(call).catch_unwind().await;
    outcome.unwrap_or_else(|_| Err(DiscoverError::other("the strategy panicked")))
}

/// Waits until a strategy signals that its results may have changed. Never returns if the strategy panics.
async fn wait_for_change(strategy: &DynDiscover, context: &DiscoverContext) {
    if AssertUnwindSafe(strategy.changed(context)).catch_unwind().await.is_err() {
        std::future::pending().await
    }
}

/// Logs the first of consecutive failures as a warning, and the rest at debug level.
fn log_failure(failures: u32, error: &DiscoverError) {
    if failures == 1 {
        tracing::warn!(%error, "discovery failed; keeping the previous results and retrying");
    } else {
        tracing::debug!(%error, failures, "discovery still fails");
    }
}

/// Scales a delay by a random factor from 0.75 to 1.25, so that nodes do not all query at once.
fn jittered(delay: Duration, entropy: &dyn Entropy) -> Duration {
    let step = u32::try_from(entropy.bits64() % 512).expect("the remainder is below 512");
    delay.mul_f64(0.75 + f64::from(step) / 1_024.0)
}

async fn sleep_maybe(delay: Option<Duration>) {
    match delay {
        Some(delay) => sleep(delay).await,
        None => std::future::pending().await,
    }
}

/// Waits until the node goes from connected to disconnected.
async fn wait_for_disconnect(connected: &mut watch::Receiver<bool>) {
    let mut before = *connected.borrow_and_update();
    loop {
        if connected.changed().await.is_err() {
            return std::future::pending().await;
        }
        let now = *connected.borrow_and_update();
        if before && !now {
            return;
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use std::sync::{Arc, Mutex};
    use tokio::sync::Notify;

    use phalanx_discovery::{Candidate, Candidates};
    use phalanx_transport::SystemEntropy;

    /// A strategy that returns one scripted result per lookup, and then empty results.
    struct Script {
        results: Mutex<Vec<Result<Vec<u16>, &'static str>>>,
        refresh: Refresh,
        change: Arc<Notify>,
    }

    impl Discover for Script {
        async fn find(&self, _: &DiscoverContext) -> Result<Candidates, DiscoverError> {
            let mut results = self.results.lock().unwrap();
            let answer = if results.is_empty() { Ok(Vec::new()) } else { results.remove(0) };
            let candidate = |port| {
                let socket = SocketAddr::from(([10, 0, 0, 1], port));
                Candidate { address: socket.into(), socket }
            };
            answer.map(|ports| ports.into_iter().map(candidate).collect()).map_err(DiscoverError::other)
        }

        async fn changed(&self, _: &DiscoverContext) {
            self.change.notified().await;
        }

        fn refresh(&self) -> Refresh {
            self.refresh
        }
    }

    struct Fixture {
        found: DiscoveryResults,
        change: Arc<Notify>,
        connected: watch::Sender<bool>,
    }

    fn run(refresh: Refresh, results: Vec<Result<Vec<u16>, &'static str>>) -> Fixture {
        let change = Arc::new(Notify::new());
        let script = Script { results: Mutex::new(results), refresh, change: change.clone() };
        let other = phalanx_discovery::StaticPeers::new([SocketAddr::from(([10, 0, 0, 9], 9))]);
        let resolver = Arc::new(phalanx_discovery::HostResolver::new());
        let context = DiscoverContext::new(resolver, Arc::new(SystemEntropy::new()));
        let (connected, receiver) = watch::channel(false);
        let strategies = vec![DynDiscover::new(script), DynDiscover::new(other)];
        let (discovery, found) = Discovery::new(strategies, context, receiver);
        tokio::spawn(discovery.run());
        Fixture { found, change, connected }
    }

    impl Fixture {
        /// Waits until the scripted strategy has run `lookups` times, and returns the ports that were found.
        async fn after(&mut self, lookups: u64) -> Vec<u16> {
            while self.found.views()[0].lookups < lookups || self.found.views()[1].lookups == 0 {
                self.found.next().await.unwrap();
            }
            self.found.targets().iter().map(|target| target.socket.port()).collect()
        }
    }

    const OFTEN: Refresh = Refresh::Every(Duration::from_secs(5));

    #[tokio::test(start_paused = true)]
    async fn failure_keeps_previous_results_and_those_of_other_strategies() {
        let mut fixture = run(OFTEN, vec![Ok(vec![1, 2]), Err("broken"), Ok(vec![2])]);
        assert_eq!(fixture.after(1).await, [1, 2, 9]);
        assert_eq!(fixture.after(2).await, [1, 2, 9]);
        let view = &fixture.found.views()[0];
        assert_eq!((view.name, view.found), ("Script", 2));
        assert!(view.error.as_deref().is_some_and(|error| error.contains("broken")));
        assert_eq!(fixture.after(3).await, [2, 9], "a success replaces what that strategy found");
    }

    #[tokio::test(start_paused = true)]
    async fn change_or_disconnect_triggers_an_immediate_lookup() {
        let mut fixture = run(Refresh::Once, vec![Err("not yet"), Ok(vec![1]), Ok(vec![2]), Ok(vec![3])]);
        assert_eq!(fixture.after(2).await, [1, 9], "a one-time lookup is retried until it succeeds");
        let start = tokio::time::Instant::now();
        assert!(timeout(Duration::from_secs(3_600), fixture.after(3)).await.is_err());
        fixture.change.notify_one();
        assert_eq!(fixture.after(3).await, [2, 9]);
        fixture.connected.send_replace(true);
        tokio::task::yield_now().await;
        fixture.connected.send_replace(false);
        assert_eq!(fixture.after(4).await, [3, 9]);
        assert!(start.elapsed() < Duration::from_secs(3_602));
    }

    #[tokio::test(start_paused = true)]
    async fn connected_node_looks_up_less_often() {
        let mut fixture = run(OFTEN, vec![]);
        fixture.after(3).await;
        fixture.connected.send_replace(true);
        fixture.after(4).await;
        let start = tokio::time::Instant::now();
        fixture.after(6).await;
        assert!(start.elapsed() > Duration::from_secs(2 * 22), "{:?}", start.elapsed());
    }

    struct Panics;

    impl Discover for Panics {
        async fn find(&self, _: &DiscoverContext) -> Result<Candidates, DiscoverError> {
            panic!("a bug in the application's strategy")
        }

        async fn changed(&self, _: &DiscoverContext) {
            panic!("a bug in the application's strategy")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn panicking_strategy_counts_as_failed_and_is_retried() {
        let resolver = Arc::new(phalanx_discovery::HostResolver::new());
        let context = DiscoverContext::new(resolver, Arc::new(SystemEntropy::new()));
        let (_connected, receiver) = watch::channel(false);
        let (discovery, mut found) = Discovery::new(vec![DynDiscover::new(Panics)], context, receiver);
        tokio::spawn(discovery.run());
        while found.views()[0].lookups < 2 {
            found.next().await.unwrap();
        }
        assert!(found.views()[0].error.as_deref().is_some_and(|error| error.contains("panicked")));
    }
}
