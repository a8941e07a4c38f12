//! The frozen phrases in values that are sent or stored as text: the errors of a chunk store, and why a tick was skipped.

pub(crate) const FULL: &str = "its storage is full";
pub(crate) const DAMAGED: &str = "its database of the batch is damaged beyond repair";
pub(crate) const OVERLAP: &str = "an earlier run had not finished";

pub(crate) fn is_overlap(reason: &str) -> bool {
    reason == OVERLAP
}

pub(crate) fn is_full(error: &str) -> bool {
    error.contains(FULL)
}

pub(crate) fn is_damaged(error: &str) -> bool {
    error.contains(DAMAGED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_phrases_are_recognized() {
        assert!(is_full("its storage is full, except for a reserve of 1 MiB") && !is_full(DAMAGED));
        assert!(is_overlap("an earlier run had not finished") && !is_overlap(FULL));
        assert!(is_damaged(DAMAGED) && !is_damaged(FULL));
    }
}
