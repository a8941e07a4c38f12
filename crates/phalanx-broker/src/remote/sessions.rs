//! Tracks which control node holds a client's session, and which hold stale ones.

use phalanx_base::Boot;

/// The maximum number of control nodes that are remembered as still holding an outdated session of the
/// client. Outdated sessions eventually expire on their own.
const STALE_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct SessionHosts {
    current: Option<Boot>,
    stale: Vec<Boot>,
}

impl SessionHosts {
    /// Returns whether the client must connect to `host` with an MQTT clean start, which discards any session
    /// there. This is needed if such a session could date from before the worker restarted, or could hold
    /// messages that another control node has already delivered.
    pub(super) fn needs_clean_start(&self, host: &Boot) -> bool {
        self.current.is_none() || self.stale.contains(host)
    }

    /// Returns whether `host` was the last control node to accept the client.
    pub(super) fn is_at(&self, host: &Boot) -> bool {
        self.current.as_ref() == Some(host)
    }

    /// Returns whether no control node has ever accepted the client.
    pub(super) fn was_never_connected(&self) -> bool {
        self.current.is_none()
    }

    /// Records that the control node `host` accepted the client. If the client's session did not migrate to
    /// `host`, the previous host is recorded as holding a stale session.
    pub(super) fn handle_accepted(&mut self, host: &Boot, session_present: bool) {
        self.stale.retain(|left| left != host);
        let former = self.current.replace(host.clone());
        if let Some(former) = former.filter(|former| former != host && !session_present) {
            if self.stale.len() == STALE_MAX {
                self.stale.remove(0);
            }
            self.stale.push(former);
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Generation, NodeId};

    use super::*;

    #[test]
    fn stale_session_is_not_resumed() {
        let boot = |name, generation| {
            let generation = Generation::from_u64(generation);
            Boot { node: NodeId::new(name).unwrap(), generation }
        };
        let (a, b) = (boot("a", 1), boot("b", 1));
        let mut sessions = SessionHosts::default();
        assert!(sessions.needs_clean_start(&a), "an earlier boot of the worker may have left a session");
        sessions.handle_accepted(&a, false);
        assert!(
            !sessions.needs_clean_start(&a) && !sessions.needs_clean_start(&b),
            "the session may be resumed or moved"
        );
        sessions.handle_accepted(&b, true);
        assert!(!sessions.needs_clean_start(&a));
        sessions.handle_accepted(&a, false);
        assert!(sessions.needs_clean_start(&b) && !sessions.needs_clean_start(&boot("b", 2)));
        sessions.handle_accepted(&b, false);
        assert!(!sessions.needs_clean_start(&b) && sessions.needs_clean_start(&a));
        for number in 0..100 {
            sessions.handle_accepted(&boot("c", number), false);
        }
        assert_eq!(sessions.stale.len(), STALE_MAX);
    }
}
