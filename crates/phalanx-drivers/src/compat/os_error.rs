//! Recovers an error number where only text is left: in a supervisor's reports, and in the released error enums.

use std::io;

/// Returns the last error of the operating system that `text` quotes in the format of the standard library.
pub(crate) fn quoted_in(text: &str) -> Option<io::Error> {
    let (number, _) = text.rsplit_once("(os error ")?.1.split_once(')')?;
    number.parse().ok().map(io::Error::from_raw_os_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_round_trips_through_text() {
        let text = format!("cannot open a(os error 1): {}; retry", io::Error::from_raw_os_error(28));
        assert_eq!(quoted_in(&text).unwrap().raw_os_error(), Some(28));
        assert!(quoted_in("no space left on device").is_none());
    }
}
