//! The worker's side of ownership: which claims it accepts, and the fences (fencing tokens) that it issues.
//!
//! At most one control node holds the current fence, because the worker alone decides claims, one at a time.
//! Every message that causes work carries the fence, so a former owner cannot cause any work even if it still
//! believes that it owns the worker.

use std::time::Instant;

use phalanx_base::{Boot, Fence, NodeId, RosterVersion, planted};

use crate::config::OWNER_HELD_MIN;
use crate::session::LinkNumber;
use crate::wire::Attach;

/// A worker's current owner: the control node that holds the current fencing token.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Present {
    /// The owner's name and generation.
    pub control: Boot,
    /// The link to the owner.
    pub link: LinkNumber,
    /// The latest roster version that the owner has reported.
    pub roster: RosterVersion,
    /// The fencing token issued to the owner.
    pub fence: Fence,
    held_since: Instant,
}

/// A worker's decision on a control node's claim to become its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The claim is granted, and the claiming control node now holds the current fencing token. The former
    /// owner, if any, must stop hosting the worker.
    Granted {
        /// The fencing token issued to the claimant.
        fence: Fence,
        /// The previous owner, if there was one.
        former: Option<Present>,
    },
    /// The claim is refused, and the current owner remains.
    Refused {
        /// The name of the current owner.
        present: NodeId,
        /// The current owner's fencing token.
        fence: Fence,
    },
}

/// The worker's state machine that grants or refuses control nodes' claims to own it. It guarantees that a
/// worker has at most one owner.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Arbiter {
    present: Option<Present>,
    issued: Fence,
}

impl Arbiter {
    /// Returns the current owner, if any.
    #[must_use]
    pub fn present(&self) -> Option<&Present> {
        self.present.as_ref()
    }

    /// Returns whether `link` leads to the current owner and `fence` is the current fencing token.
    #[must_use]
    pub fn holds(&self, link: LinkNumber, fence: Fence) -> bool {
        self.present.as_ref().is_some_and(|present| present.link == link && present.fence == fence)
    }

    /// Decides whether a control node's claim to own this worker is granted, and issues a new fencing token
    /// if so. `given` is whether the current owner has given up the worker, for example with a handover token.
    pub fn handle_attach(
        &mut self,
        now: Instant,
        link: LinkNumber,
        control: &Boot,
        attach: &Attach,
        given: bool,
    ) -> Verdict {
        if let Some(present) = &self.present
            && !given
            && !wins(now, present, link, control, attach)
        {
            return Verdict::Refused { present: present.control.node.clone(), fence: present.fence };
        }
        if !(planted!("equal-fence") && given) {
            self.issued = self.issued.max(attach.last_fence).next();
        }
        let fence = self.issued;
        let roster = attach.roster;
        let present = Present { control: control.clone(), link, roster, fence, held_since: now };
        Verdict::Granted { fence, former: self.present.replace(present) }
    }

    /// Records the roster version from the owner's heartbeat.
    pub fn handle_beat(&mut self, link: LinkNumber, roster: RosterVersion) {
        if let Some(present) = self.present.as_mut().filter(|present| present.link == link) {
            present.roster = present.roster.max(roster);
        }
    }

    /// Handles a lost link, or a control node's release of the worker. Returns whether `link` belonged to the
    /// current owner.
    pub fn handle_lost(&mut self, link: LinkNumber) -> bool {
        self.present.take_if(|present| present.link == link).is_some()
    }
}

/// Returns whether a control node's claim on the worker displaces the worker's current owner, which is still
/// alive.
fn wins(now: Instant, present: &Present, link: LinkNumber, control: &Boot, attach: &Attach) -> bool {
    if present.control.node == control.node {
        return control.generation > present.control.generation
            || (control.generation == present.control.generation && link > present.link);
    }
    let greater = (attach.roster, &control.node) > (present.roster, &present.control.node);
    let settled = now.saturating_duration_since(present.held_since) >= OWNER_HELD_MIN;
    greater && settled && attach.sees_down.as_ref() == Some(&present.control.node)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use phalanx_base::Generation;
    use proptest::prelude::*;
    use std::time::Duration;

    fn boot(name: &str, generation: u64) -> Boot {
        Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(generation) }
    }

    fn attach(roster: u64, last_fence: u64, sees_down: Option<&str>) -> Attach {
        Attach {
            roster: RosterVersion(roster),
            last_fence: Fence(last_fence),
            sees_down: sees_down.map(|name| NodeId::new(name).unwrap()),
            handover_token: None,
            standbys: Vec::new(),
        }
    }

    fn granted(verdict: &Verdict) -> Option<Fence> {
        match verdict {
            Verdict::Granted { fence, .. } => Some(*fence),
            Verdict::Refused { .. } => None,
        }
    }

    #[test]
    fn unowned_worker_accepts_first_claim_and_keeps_live_owner() {
        let now = Instant::now();
        let mut arbiter = Arbiter::default();
        assert_eq!(
            granted(&arbiter.handle_attach(now, LinkNumber(1), &boot("a", 1), &attach(1, 41, None), false)),
            Some(Fence(42))
        );
        let later = now + OWNER_HELD_MIN;
        assert_eq!(
            granted(&arbiter.handle_attach(later, LinkNumber(2), &boot("b", 1), &attach(9, 0, None), false)),
            None
        );
        assert!(arbiter.handle_lost(LinkNumber(1)));
        let again = arbiter.handle_attach(later, LinkNumber(2), &boot("b", 1), &attach(1, 0, None), false);
        assert_eq!(granted(&again), Some(Fence(43)));
    }

    #[test]
    fn claim_against_down_owner_needs_newer_roster_and_hold_time() {
        let now = Instant::now();
        let mut arbiter = Arbiter::default();
        arbiter.handle_attach(now, LinkNumber(1), &boot("b", 1), &attach(5, 0, None), false);
        let settled = now + OWNER_HELD_MIN;
        let claim = |arbiter: &mut Arbiter, at, roster| {
            granted(&arbiter.handle_attach(
                at,
                LinkNumber(2),
                &boot("a", 1),
                &attach(roster, 0, Some("b")),
                false,
            ))
        };
        assert_eq!(claim(&mut arbiter, now, 6), None);
        assert_eq!(claim(&mut arbiter, settled, 5), None);
        assert_eq!(claim(&mut arbiter, settled, 6), Some(Fence(2)));
    }

    #[test]
    fn claim_with_handover_token_wins_immediately() {
        let now = Instant::now();
        let mut arbiter = Arbiter::default();
        arbiter.handle_attach(now, LinkNumber(1), &boot("a", 1), &attach(5, 0, None), false);
        let given = arbiter.handle_attach(now, LinkNumber(2), &boot("b", 1), &attach(1, 0, None), true);
        let Verdict::Granted { fence, former } = given else { panic!("{given:?}") };
        assert_eq!((fence, former.map(|former| former.fence)), (Fence(2), Some(Fence(1))));
    }

    #[test]
    fn same_owner_wins_again_only_with_newer_link_or_boot() {
        let now = Instant::now();
        let mut arbiter = Arbiter::default();
        arbiter.handle_attach(now, LinkNumber(5), &boot("a", 2), &attach(1, 0, None), false);
        let mut claim = |link, generation| {
            granted(&arbiter.handle_attach(
                now,
                LinkNumber(link),
                &boot("a", generation),
                &attach(1, 0, None),
                false,
            ))
        };
        assert_eq!(claim(4, 2), None);
        assert_eq!(claim(9, 1), None);
        assert_eq!(claim(6, 2), Some(Fence(2)));
        assert_eq!(claim(3, 3), Some(Fence(3)));
    }

    proptest! {
        /// For any sequence of ownership claims and lost links, the worker never issues the same fencing
        /// token twice. Each token is greater than the last one that the claiming node knew.
        #[test]
        fn fences_strictly_increase(steps in prop::collection::vec((0u64..6, 0usize..3, 0u64..4, 0u64..50, 0u64..20, any::<bool>()), 1..60)) {
            let mut now = Instant::now();
            let mut arbiter = Arbiter::default();
            let mut last = Fence(0);
            for (link, control, generation, roster, last_fence, lose) in steps {
                now += Duration::from_secs(roster % 7);
                if lose {
                    arbiter.handle_lost(LinkNumber(link));
                    continue;
                }
                let claimant = boot(["a", "b", "c"][control], generation);
                let down = arbiter.present().map(|present| present.control.node.to_string());
                let claim = attach(roster, last_fence, down.as_deref());
                if let Some(fence) = granted(&arbiter.handle_attach(now, LinkNumber(link), &claimant, &claim, false)) {
                    prop_assert!(fence > last && fence > Fence(last_fence));
                    prop_assert!(arbiter.holds(LinkNumber(link), fence));
                    last = fence;
                }
            }
        }
    }
}
