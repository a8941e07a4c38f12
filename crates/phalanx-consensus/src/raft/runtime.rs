//! Gives openraft the node's spawner and entropy, so that a simulator can run it.
//!
//! openraft reaches its runtime through static functions. They find the node through a task-local [`Scope`].

use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use openraft_rt::{AsyncRuntime, Instant};
use openraft_rt_tokio::{TokioInstant, TokioRuntime};
use phalanx_base::{Entropy, Spawn};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::instrument::WithSubscriber;
use tracing::{Dispatch, Level};

tokio::task_local! {
    static SCOPE: Scope;
}

/// The environment of one Raft instance.
#[derive(Clone)]
pub(super) struct Scope(Arc<Inner>);

struct Inner {
    spawn: Arc<dyn Spawn>,
    entropy: Arc<dyn Entropy>,
    stop: CancellationToken,
    /// openraft logs routine events as warnings and errors, such as each heartbeat to a dead node. Its log is
    /// therefore dropped, unless the target `openraft` is enabled at the debug level.
    is_muted: bool,
}

impl Scope {
    pub(super) fn new(spawn: Arc<dyn Spawn>, entropy: Arc<dyn Entropy>) -> Self {
        let is_muted = !tracing::enabled!(target: "openraft", Level::DEBUG);
        Self(Arc::new(Inner { spawn, entropy, stop: CancellationToken::new(), is_muted }))
    }

    /// Runs a call into openraft. Returns `None` once the scope has stopped.
    pub(super) async fn run<F: Future>(&self, call: F) -> Option<F::Output> {
        let call = SCOPE.scope(self.clone(), call);
        let call = match self.0.is_muted {
            true => Either::Left(call.with_subscriber(Dispatch::none())),
            false => Either::Right(call),
        };
        tokio::select! {
            biased;
            () = self.0.stop.cancelled() => None,
            output = call => Some(output),
        }
    }

    /// Ends all tasks of the scope before they are polled again.
    pub(super) fn stop(&self) {
        self.0.stop.cancel();
    }
}

/// The runtime of openraft. Its timers and channels are those of tokio.
#[derive(Debug)]
pub(super) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = Either<Ready<()>, tokio::time::Sleep>;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = tokio::time::Timeout<T>;
    type ThreadLocalRng = Random;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T: Future<Output: Send + 'static> + Send + 'static>(task: T) -> oneshot::Receiver<T::Output> {
        let (scope, task, (sender, output)) = (SCOPE.get(), Box::pin(task), oneshot::channel());
        // A stopping node drops its tasks one by one. The others must not run on without this one.
        let guard = scope.0.stop.clone().drop_guard();
        scope.0.spawn.clone().spawn(Box::pin(async move {
            if let Some(output) = scope.run(task).await {
                let _ = sender.send(output);
            }
            guard.disarm();
        }));
        output
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Either::Right(tokio::time::sleep(duration))
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        // openraft waits a microsecond between log syncs, which tokio's timer would round up to a millisecond.
        match deadline.saturating_duration_since(TokioInstant::now()) {
            left if !left.is_zero() && left <= Duration::from_micros(1) => Either::Left(ready(())),
            _ => Either::Right(TokioRuntime::sleep_until(deadline)),
        }
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: TokioInstant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    /// A panic goes to the node's spawner, which shuts the node down.
    fn is_panic(_: &Self::JoinError) -> bool {
        false
    }

    fn thread_rng() -> Random {
        Random(SCOPE.get())
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// The node's entropy, for election timeouts.
pub(super) struct Random(Scope);

impl rand_core::TryRng for Random {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        self.try_next_u64().map(|bits| bits as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(self.0.0.entropy.bits64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        self.0.0.entropy.fill(bytes);
        Ok(())
    }
}
