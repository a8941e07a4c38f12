//! A control node's discovery results, in the form that operators see.

use phalanx::Control;

use crate::{SocketStatus, StrategyStatus};

/// The maximum number of sockets in a status: enough for a person to read, and well below the frame size.
const SOCKETS_MAX: usize = 256;

/// The maximum number of discovery errors in a readiness explanation.
const ERRORS_MAX: usize = 3;

/// The maximum length of an external text, in characters. An error may quote a server's response.
const TEXT_CHARS_MAX: usize = 256;

/// Returns the latest result of each discovery strategy, and of each dialed socket.
pub(crate) fn status(control: &Control) -> (Vec<StrategyStatus>, Vec<SocketStatus>) {
    let view = control.discovery().borrow().clone();
    let strategies = view.strategies.iter().map(|strategy| StrategyStatus {
        name: truncate(strategy.name),
        found: u32::try_from(strategy.found).unwrap_or(u32::MAX),
        error: strategy.error.as_deref().map(truncate),
    });
    let sockets = view.sockets.iter().take(SOCKETS_MAX).map(|socket| SocketStatus {
        socket: socket.socket,
        node: socket.node.clone(),
        error: socket.error.as_deref().map(truncate),
    });
    (strategies.collect(), sockets.collect())
}

/// Returns a few discovery errors for a one-line summary. Dial errors come first, because they are the most
/// informative.
pub(crate) fn errors(control: &Control) -> Vec<String> {
    let (strategies, sockets) = status(control);
    let socket_errors = sockets.iter().filter_map(|socket| {
        let error = socket.error.as_ref()?;
        Some(format!("{}: {error}", socket.socket))
    });
    let strategy_errors = strategies.iter().filter_map(|strategy| {
        let error = strategy.error.as_ref()?;
        Some(format!("{}: {error}", strategy.name))
    });
    socket_errors.chain(strategy_errors).take(ERRORS_MAX).collect()
}

/// Truncates `text` to `TEXT_CHARS_MAX` characters.
fn truncate(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}
