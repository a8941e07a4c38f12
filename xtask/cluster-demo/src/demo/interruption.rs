//! Handling of Ctrl-C and `SIGTERM`.

use tokio::sync::mpsc;

/// Returns a channel that receives a message on Ctrl-C or `SIGTERM`, so that the demo can stop the cluster
/// and restore the terminal.
pub(super) fn interruption() -> std::io::Result<mpsc::Receiver<()>> {
    let (interrupt, interrupted) = mpsc::channel(1);
    #[cfg(unix)]
    let mut terminated = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::spawn(async move {
        #[cfg(unix)]
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => {}
            _ = terminated.recv() => {}
        }
        #[cfg(not(unix))]
        let _ = tokio::signal::ctrl_c().await;
        let _ = interrupt.send(()).await;
    });
    Ok(interrupted)
}
