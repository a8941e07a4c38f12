//! Polling a future without waiting for it.

/// Polls `future` once, and returns its output if it is ready.
pub(crate) async fn poll_now<F: Future>(future: F) -> Option<F::Output> {
    // Tokio's cooperative budget makes a busy task yield, which would look as if no output were ready.
    let future = tokio::task::unconstrained(future);
    tokio::select! {
        biased;
        output = future => Some(output),
        () = std::future::ready(()) => None,
    }
}
