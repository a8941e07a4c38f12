//! Polls a condition until it holds or a timeout expires.

use std::io::{self, Read};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

/// The default timeout. It is far longer than a busy machine needs, so it only catches hangs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of a command, which may do all the work of its test.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of checking a condition: a `bool`, an `Option`, or a `Result` whose error describes the state
/// that was observed instead.
pub trait Outcome {
    /// The value that a successful wait returns.
    type Value;

    /// Returns the value if the condition holds, or else the observed state.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "the condition does not hold".to_owned())
    }
}

impl<T> Outcome for Result<T, String> {
    type Value = T;

    fn into_result(self) -> Self {
        self
    }
}

/// Returns the delay after a check that took `cost`, in a wait that has lasted `waited`. Expensive checks, such as
/// those that start a process, back off, so that they do not slow down the system under test.
fn delay(cost: Duration, waited: Duration) -> Duration {
    let shortest = (2 * cost).clamp(Duration::from_millis(10), Duration::from_millis(200));
    (waited / 8).min(20 * cost).clamp(shortest, Duration::from_secs(1))
}

fn timed_out(timeout: Duration, what: &str, state: &str) -> String {
    format!("timed out after {timeout:?} waiting until {what}; last state: {state}")
}

/// Repeats `check` until it succeeds. After `timeout`, returns an error with `what` and the last state.
#[expect(clippy::disallowed_methods, reason = "waits for real processes in real time")]
pub fn poll<O: Outcome>(
    timeout: Duration,
    what: &str,
    mut check: impl FnMut() -> O,
) -> Result<O::Value, String> {
    let first = Instant::now();
    loop {
        let started = Instant::now();
        match check().into_result() {
            Ok(value) => return Ok(value),
            Err(state) if started >= first + timeout => return Err(timed_out(timeout, what, &state)),
            Err(_) => {
                let waited = first.elapsed();
                std::thread::sleep(delay(started.elapsed(), waited).min(timeout.saturating_sub(waited)));
            }
        }
    }
}

/// Like [`poll`], but panics on a timeout.
#[track_caller]
pub fn within<O: Outcome>(timeout: Duration, what: &str, check: impl FnMut() -> O) -> O::Value {
    match poll(timeout, what, check) {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

/// Like [`within`], with a timeout that only catches hangs.
#[track_caller]
pub fn eventually<O: Outcome>(what: &str, check: impl FnMut() -> O) -> O::Value {
    within(TIMEOUT, what, check)
}

/// Runs `work` on another thread, and abandons that thread after `timeout`.
pub(crate) fn on_thread<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = sync_channel(1);
    let thread = std::thread::spawn(move || drop(sender.send(work())));
    match receiver.recv_timeout(timeout) {
        Ok(value) => Some(value),
        Err(RecvTimeoutError::Timeout) => None,
        Err(RecvTimeoutError::Disconnected) => {
            std::panic::resume_unwind(thread.join().expect_err("only a panic drops the sender"))
        }
    }
}

/// Makes a blocking call that has no timeout of its own, such as joining a thread. Panics if the call hangs.
#[track_caller]
pub fn blocking<T: Send + 'static>(what: &str, call: impl FnOnce() -> T + Send + 'static) -> T {
    let Some(value) = on_thread(TIMEOUT, call) else {
        panic!("timed out after {TIMEOUT:?} waiting until {what}")
    };
    value
}

/// A reader, such as a child's pipe, that panics if a read hangs. It never reads ahead.
#[derive(Debug)]
pub struct TimedReader<R>(Option<R>);

impl<R> TimedReader<R> {
    /// Wraps `reader`.
    pub fn new(reader: R) -> Self {
        Self(Some(reader))
    }
}

impl<R: Read + Send + 'static> Read for TimedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut reader = self.0.take().expect("no earlier read should have timed out");
        let mut bytes = vec![0; buffer.len()];
        let (count, reader, bytes) =
            blocking("there is more to read", move || (reader.read(&mut bytes), reader, bytes));
        self.0 = Some(reader);

        let count = count?;
        buffer[..count].copy_from_slice(&bytes[..count]);
        Ok(count)
    }
}

/// Awaits `work`, and panics after a timeout that only catches hangs.
#[cfg(feature = "tokio")]
pub async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(TIMEOUT, work).await;
    outcome.unwrap_or_else(|_| panic!("timed out after {TIMEOUT:?} waiting until {what}"))
}

/// Like [`poll`], on tokio's clock. The timeout also cancels a check that hangs.
#[cfg(feature = "tokio")]
pub async fn poll_async<O: Outcome>(
    timeout: Duration,
    what: &str,
    mut check: impl AsyncFnMut() -> O,
) -> Result<O::Value, String> {
    let mut last = "the first check did not finish".to_owned();
    let polling = async {
        let first = tokio::time::Instant::now();
        loop {
            let started = tokio::time::Instant::now();
            match check().await.into_result() {
                Ok(value) => return value,
                Err(state) => last = state,
            }
            tokio::time::sleep(delay(started.elapsed(), first.elapsed())).await;
        }
    };
    let outcome = tokio::time::timeout(timeout, polling).await;
    outcome.map_err(|_| timed_out(timeout, what, &last))
}

/// Like [`poll_async`], but panics after a timeout that only catches hangs.
#[cfg(feature = "tokio")]
pub async fn until<O: Outcome>(what: &str, check: impl AsyncFnMut() -> O) -> O::Value {
    poll_async(TIMEOUT, what, check).await.unwrap_or_else(|error| panic!("{error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_reports_the_condition_and_the_last_state() {
        let error = poll(Duration::ZERO, "3 nodes run", || Err::<(), _>("2 run".to_owned())).unwrap_err();
        assert_eq!(error, "timed out after 0ns waiting until 3 nodes run; last state: 2 run");
    }
}
