//! Decides which columns of a table fit a terminal, and how wide each one is.

/// The number of spaces between columns.
pub(super) const GAP: usize = 2;

/// The width that a reason column gets before any less important column is shown.
const REASON_WIDTH: usize = 40;

/// The minimum width of a truncated column. A narrower column is shown in full or not at all, because a
/// truncated number would read as a different number.
const TRUNCATED_WIDTH_MIN: usize = 16;

/// The priority of a column, ordered from most to least important. The number ranks columns of the same kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// A name that users copy, or a state. Shown in full, and truncated or dropped only after all less
    /// important columns.
    Key(usize),
    /// An explanation, which is useful even when it is truncated.
    Reason(usize),
    /// Any other column, ranked from left to right.
    Other(usize),
}

impl Priority {
    /// Returns the width that this column must get before a less important one is shown.
    fn min_width(self, width: usize) -> usize {
        match self {
            Self::Key(_) => width,
            Self::Reason(_) => width.min(REASON_WIDTH),
            Self::Other(_) => width.min(TRUNCATED_WIDTH_MIN),
        }
    }
}

/// Returns the width at which to show each column, or 0 for an omitted one. The most important column is
/// always shown in full: a narrow terminal wraps it, so that it can still be copied.
pub(super) fn fit(columns: &[(Priority, usize)], max_width: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|&at| columns[at].0);
    let mut shown = vec![0; columns.len()];
    let mut remaining = max_width + GAP;
    for (rank, &at) in order.iter().enumerate() {
        let (priority, width) = columns[at];
        let min_width = priority.min_width(width);
        if rank == 0 || remaining >= min_width + GAP {
            shown[at] = if rank == 0 { width } else { min_width };
            remaining = remaining.saturating_sub(shown[at] + GAP);
            continue;
        }
        // No less important column will be shown, so truncating this one takes no space from any other.
        if width > TRUNCATED_WIDTH_MIN && remaining >= TRUNCATED_WIDTH_MIN + GAP {
            shown[at] = TRUNCATED_WIDTH_MIN;
            remaining -= TRUNCATED_WIDTH_MIN + GAP;
        }
        break;
    }
    for at in order.into_iter().filter(|&at| columns[at].1 > 0) {
        if shown[at] > 0 {
            let more = remaining.min(columns[at].1 - shown[at]);
            shown[at] += more;
            remaining -= more;
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn least_important_columns_are_dropped_first() {
        let columns = [
            (Priority::Key(0), 10),
            (Priority::Other(1), 30),
            (Priority::Reason(2), 50),
            (Priority::Key(3), 5),
        ];
        assert_eq!(fit(&columns, 101), [10, 30, 50, 5], "every column fits");
        assert_eq!(fit(&columns, 100), [10, 29, 50, 5]);
        assert_eq!(fit(&columns, 80), [10, 16, 43, 5]);
        assert_eq!(fit(&columns, 76), [10, 0, 50, 5]);
        assert_eq!(fit(&columns, 40), [10, 0, 21, 5]);
        assert_eq!(fit(&columns, 30), [10, 0, 0, 5], "a reason is omitted rather than cut too short");
        assert_eq!(fit(&columns, 16), [10, 0, 0, 0]);
        assert_eq!(fit(&columns, 3), [10, 0, 0, 0], "a key column is never truncated");
    }

    proptest! {
        #[test]
        fn key_column_is_not_truncated_while_a_less_important_one_is_shown(
            columns in prop::collection::vec((0..3_u8, 1..70_usize), 1..9),
            max_width in 1..200_usize,
        ) {
            let weigh = |(at, (kind, width)): (usize, (u8, usize))| match kind {
                0 => (Priority::Key(at), width),
                1 => (Priority::Reason(at), width),
                _ => (Priority::Other(at), width),
            };
            let columns: Vec<_> = columns.into_iter().enumerate().map(weigh).collect();
            let shown = fit(&columns, max_width);
            let visible_widths = shown.iter().filter(|&&width| width > 0);
            let taken = visible_widths.clone().sum::<usize>() + GAP * (visible_widths.count() - 1);
            let most = columns.iter().map(|&(priority, _)| priority).min().unwrap();
            for (&(priority, width), &shown_width) in columns.iter().zip(&shown) {
                prop_assert!(shown_width <= width && (shown_width == width || shown_width == 0 || shown_width >= TRUNCATED_WIDTH_MIN));
                let is_complete = shown_width == width;
                let less = columns.iter().zip(&shown).filter(|((other, _), _)| *other > priority);
                let is_less_shown = less.clone().any(|(_, &shown_width)| shown_width > 0);
                prop_assert!(is_complete || !is_less_shown || !matches!(priority, Priority::Key(_)));
                prop_assert!(shown_width > 0 || !is_less_shown, "the least important columns are omitted");
                prop_assert!(is_complete || priority != most);
            }
            let alone = columns.iter().find(|(priority, _)| *priority == most).unwrap().1;
            prop_assert!(taken <= max_width.max(alone));
        }
    }
}
