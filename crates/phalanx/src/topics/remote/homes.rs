//! Tracks which control node holds a client's session, and which hold stale ones.

use phalanx_base::Boot;

/// The maximum number of control nodes remembered as holding a stale session. Stale sessions eventually
/// expire on their own.
const LEFT_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Homes {
    present: Option<Boot>,
    left: Vec<Boot>,
}

impl Homes {
    /// Returns whether the client must connect to `host` with a clean start. Its session there may be from an
    /// earlier boot of the worker, or hold messages already delivered elsewhere.
    pub(super) fn begins_anew(&self, host: &Boot) -> bool {
        self.present.is_none() || self.left.contains(host)
    }

    /// Returns whether `host` was the last control node to accept the client.
    pub(super) fn is_at(&self, host: &Boot) -> bool {
        self.present.as_ref() == Some(host)
    }

    /// Returns whether no control node has ever accepted the client.
    pub(super) fn is_nowhere(&self) -> bool {
        self.present.is_none()
    }

    /// Records that `host` accepted the client. If the session did not move there, the former host now holds
    /// a stale one.
    pub(super) fn let_in(&mut self, host: &Boot, session_present: bool) {
        self.left.retain(|left| left != host);
        let former = self.present.replace(host.clone());
        if let Some(former) = former.filter(|former| former != host && !session_present) {
            if self.left.len() == LEFT_MAX {
                self.left.remove(0);
            }
            self.left.push(former);
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Generation, NodeId};

    use super::*;

    #[test]
    fn a_session_that_stayed_behind_is_not_taken_up_again() {
        let boot = |name, generation| {
            let generation = Generation::from_u64(generation);
            Boot { node: NodeId::new(name).unwrap(), generation }
        };
        let (a, b) = (boot("a", 1), boot("b", 1));
        let mut homes = Homes::default();
        assert!(homes.begins_anew(&a), "an earlier boot of the worker may have left a session");
        homes.let_in(&a, false);
        assert!(!homes.begins_anew(&a) && !homes.begins_anew(&b), "the session may be resumed or moved");
        homes.let_in(&b, true);
        assert!(!homes.begins_anew(&a));
        homes.let_in(&a, false);
        assert!(homes.begins_anew(&b) && !homes.begins_anew(&boot("b", 2)));
        homes.let_in(&b, false);
        assert!(!homes.begins_anew(&b) && homes.begins_anew(&a));
        for number in 0..100 {
            homes.let_in(&boot("c", number), false);
        }
        assert_eq!(homes.left.len(), LEFT_MAX);
    }
}
