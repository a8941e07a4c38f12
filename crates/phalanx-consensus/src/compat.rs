//! The frozen phrases by which a [`StateFault`] is recognized where a released type or message has only text. The CLI
//! of 0.1.13 searches for the first three too.

use crate::error::StateFault;

pub(crate) const UNKNOWN: &str =
    "contact with the leader was lost before it confirmed the change; check whether the change took effect";
pub(crate) const NO_QUORUM: &str = "the cluster state has no quorum";
pub(crate) const NO_LEADER: &str = "the cluster state has no leader";
pub(crate) const NO_STATE: &str = "this control node has no cluster state, and waits";
pub(crate) const RIVALS: &str = "the control nodes have different histories of the cluster state";
pub(crate) const TOO_FEW_VOTERS: &str = "the cluster state waits for control nodes";

impl StateFault {
    /// Returns the fault of the state error that `text` quotes.
    #[must_use]
    pub fn in_text(text: &str) -> Option<Self> {
        if text.contains(UNKNOWN) {
            return Some(Self::Unknown);
        }
        let phrases = [NO_QUORUM, NO_LEADER, NO_STATE, RIVALS, TOO_FEW_VOTERS];
        phrases.iter().any(|phrase| text.contains(phrase)).then_some(Self::NoQuorum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateError;
    use crate::error::Obstacle::{NoState, Rivals, TooFewVoters};

    #[test]
    fn faults_round_trip_through_text() {
        let blocked = [None, Some(NoState), Some(Rivals), Some(TooFewVoters)]
            .map(|obstacle| StateError::NoQuorum { unreachable: Vec::new(), obstacle });
        let cut_off = StateError::NoQuorum { unreachable: vec!["a".parse().unwrap()], obstacle: None };
        for error in blocked.into_iter().chain([cut_off, StateError::Unknown, StateError::Stopped]) {
            assert_eq!(
                StateFault::in_text(&format!("cannot write: {error}")),
                error.state_fault(),
                "{error}"
            );
        }
    }
}
