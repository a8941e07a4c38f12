//! The frozen phrases that carry a typed value through a released type that has only text.

pub(crate) const DAMAGED: &str = "the replica of this object is damaged";
pub(crate) const NO_SPACE: &str = "has no space";

pub(crate) fn is_damaged(text: &str) -> bool {
    text == DAMAGED
}

pub(crate) fn is_full(refusal: &str) -> bool {
    refusal.contains(NO_SPACE)
}

#[cfg(test)]
mod tests {
    use crate::client::Refusal;
    use crate::cluster::NoAnswer;
    use crate::wire::CopyError;

    #[test]
    fn errors_round_trip_through_text() {
        let is_full = |error| Refusal::from(("w".parse().unwrap(), NoAnswer::Copy(error))).is_full();
        assert!(is_full(CopyError::Full { bytes: 1 }) && !is_full(CopyError::damaged()));
        assert_eq!(CopyError::damaged(), CopyError::Disk("the replica of this object is damaged".to_owned()));
        assert!(CopyError::damaged().is_damaged() && !CopyError::Disk(String::new()).is_damaged());
    }
}
