//! Parsing of signal names and numbers.

/// The Linux signals that have the same number on every architecture, by name (see signal(7)).
const NAMES: [(&str, i32); 14] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ABRT", 6),
    ("KILL", 9),
    ("USR1", 10),
    ("SEGV", 11),
    ("USR2", 12),
    ("PIPE", 13),
    ("ALRM", 14),
    ("TERM", 15),
    ("CONT", 18),
    ("STOP", 19),
    ("WINCH", 28),
];

/// Parses a signal such as `TERM`, `SIGTERM` or `15` into its number.
///
/// # Errors
/// Returns a message that lists the valid values.
pub fn signal_number(text: &str) -> Result<i32, String> {
    if let Ok(number) = text.parse::<i32>() {
        return if (1..=64).contains(&number) {
            Ok(number)
        } else {
            Err("unknown signal: use a number from 1 to 64".to_owned())
        };
    }
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let found = NAMES.iter().find(|(own, _)| *own == name);
    found.map(|(_, number)| *number).ok_or_else(|| {
        format!("unknown signal: use a number, or one of {}", NAMES.map(|(name, _)| name).join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_parsed_by_name_and_number() {
        assert_eq!(
            (signal_number("TERM"), signal_number("sigint"), signal_number("9")),
            (Ok(15), Ok(2), Ok(9))
        );
        assert!(signal_number("0").is_err() && signal_number("-1").is_err() && signal_number("65").is_err());
        assert!(signal_number("SIG").unwrap_err().contains("TERM"));
    }
}
