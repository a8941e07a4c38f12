//! The frozen phrases that carry a typed value through a released type that has only text.

const REVERTING: &str = "reverting to version ";

/// Returns the reason of a paused update that the cluster is about to revert to `version`.
pub(crate) fn reverting(version: u64, reason: &str) -> String {
    format!("{REVERTING}{version}: {reason}")
}

/// Returns whether the reason of a paused update announces its automatic revert.
#[must_use]
pub fn is_reverting(reason: &str) -> bool {
    reason.contains(REVERTING)
}

/// Returns whether a worker refused a start for lack of ports. `phalanx-jobs` has the phrase for the worker's side.
pub(crate) fn lacks_ports(refusal: &str) -> bool {
    refusal.contains("no free port")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_phrases_are_recognized() {
        assert_eq!(reverting(3, "x"), "reverting to version 3: x");
        assert!(is_reverting(&reverting(3, "x")) && !is_reverting("x"));
        assert!(lacks_ports("the worker has no free port left in its range 1-2") && !lacks_ports("x"));
    }
}
