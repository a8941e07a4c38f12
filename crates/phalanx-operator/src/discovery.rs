//! A control node's discovery results, in the form that operators see.

use phalanx::Control;

use crate::{SocketStatus, StrategyStatus};

/// The maximum number of sockets in a status: enough for a person to read, and well below the frame size.
const SOCKETS_MAX: usize = 256;

/// The maximum number of discovery errors in a readiness explanation.
const COMPLAINTS_MAX: usize = 3;

/// The maximum length of an external text, in characters. An error may quote a server's response.
const WORDS_MAX: usize = 256;

/// Returns the latest result of each discovery strategy, and of each dialed socket.
pub(crate) fn status(control: &Control) -> (Vec<StrategyStatus>, Vec<SocketStatus>) {
    let view = control.discovery().borrow().clone();
    let strategies = view.strategies.iter().map(|strategy| StrategyStatus {
        name: words(strategy.name),
        found: u32::try_from(strategy.found).unwrap_or(u32::MAX),
        error: strategy.error.as_deref().map(words),
    });
    let sockets = view.sockets.iter().take(SOCKETS_MAX).map(|socket| SocketStatus {
        socket: socket.socket,
        node: socket.node.clone(),
        error: socket.error.as_deref().map(words),
    });
    (strategies.collect(), sockets.collect())
}

/// Returns a few discovery errors for a one-line summary. Dial errors come first, because they are the most
/// informative.
pub(crate) fn complaints(control: &Control) -> Vec<String> {
    let (strategies, sockets) = status(control);
    let of_sockets = sockets.iter().filter_map(|socket| {
        let error = socket.error.as_ref()?;
        Some(format!("{}: {error}", socket.socket))
    });
    let of_strategies = strategies.iter().filter_map(|strategy| {
        let error = strategy.error.as_ref()?;
        Some(format!("{}: {error}", strategy.name))
    });
    of_sockets.chain(of_strategies).take(COMPLAINTS_MAX).collect()
}

/// Truncates `text` to `TEXT_CHARS_MAX` characters.
fn words(text: &str) -> String {
    text.chars().take(WORDS_MAX).collect()
}
