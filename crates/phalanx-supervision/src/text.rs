//! Truncates task reasons and log lines to the size limits of a record.

/// The maximum length in bytes of a reason in a record.
pub const REASON_BYTES_MAX: usize = 256;

/// The maximum number of log lines kept per ended attempt.
pub const LAST_LINES_MAX: usize = 50;

/// The maximum total length in bytes of the log lines that are kept for each ended attempt. An instance
/// record holds five attempts, so their lines use at most a sixth of the record's size limit.
pub const LAST_LINES_BYTES_MAX: usize = 2 << 10;

/// Truncates `text` to `REASON_BYTES_MAX` at a character boundary.
pub(crate) fn reason(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(REASON_BYTES_MAX));
    text
}

/// Returns as many of the last lines as fit the limits. If the last line alone is too long, returns its
/// beginning.
pub(crate) fn last_lines(mut lines: Vec<String>) -> Vec<String> {
    let mut bytes = 0;
    let fits = |line: &&String| {
        bytes += line.len() + 1;
        bytes <= LAST_LINES_BYTES_MAX
    };
    let kept = lines.iter().rev().take(LAST_LINES_MAX).take_while(fits).count();
    if kept == 0
        && let Some(mut last) = lines.pop()
    {
        last.truncate(last.floor_char_boundary(LAST_LINES_BYTES_MAX - 1));
        return vec![last];
    }
    lines.split_off(lines.len() - kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn truncated_text_is_within_the_limits(lines in prop::collection::vec("[aä]{0,90}", 0..70), long in "[aö]{0,300}") {
            let kept = last_lines(lines.clone());
            prop_assert!(kept.len() <= LAST_LINES_MAX);
            prop_assert!(kept.iter().map(|line| line.len() + 1).sum::<usize>() <= LAST_LINES_BYTES_MAX);
            prop_assert!(lines.ends_with(&kept), "these lines are short enough not to be truncated");
            prop_assert_eq!(kept.is_empty(), lines.is_empty());
            prop_assert!(long.starts_with(&reason(long.clone())));
        }
    }

    #[test]
    fn overlong_line_is_truncated() {
        let kept = last_lines(vec!["x".repeat(9_000)]);
        assert_eq!((kept.len(), kept[0].len()), (1, LAST_LINES_BYTES_MAX - 1));
        assert_eq!(reason("ä".repeat(200)).len(), REASON_BYTES_MAX);
    }
}
