//! Decides which columns of a table fit a terminal, and how wide each one is.

/// The number of spaces between columns.
pub(super) const GAP: usize = 2;

/// The width that a reason column gets before any less important column is shown.
const REASON: usize = 40;

/// The minimum width of a truncated column. A narrower column is shown in full or not at all, because a
/// truncated number would read as a different number.
const PART: usize = 16;

/// The priority of a column, ordered from most to least important. The number ranks columns of the same kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    /// A name that users copy, or a state. Shown in full, and truncated or dropped only after all less
    /// important columns.
    Kept(usize),
    /// An explanation, which is useful even when it is truncated.
    Read(usize),
    /// Any other column, ranked from left to right.
    Other(usize),
}

impl Weight {
    /// Returns the width that this column must get before a less important one is shown.
    fn least(self, width: usize) -> usize {
        match self {
            Self::Kept(_) => width,
            Self::Read(_) => width.min(REASON),
            Self::Other(_) => width.min(PART),
        }
    }
}

/// Returns the width at which to show each column, or 0 for an omitted one. The most important column is
/// always shown in full: a narrow terminal wraps it, so that it can still be copied.
pub(super) fn fit(columns: &[(Weight, usize)], room: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|&at| columns[at].0);
    let mut shown = vec![0; columns.len()];
    let mut left = room + GAP;
    for (place, &at) in order.iter().enumerate() {
        let (weight, width) = columns[at];
        let least = weight.least(width);
        if place == 0 || left >= least + GAP {
            shown[at] = if place == 0 { width } else { least };
            left = left.saturating_sub(shown[at] + GAP);
            continue;
        }
        // No less important column will be shown, so truncating this one takes no space from any other.
        if width > PART && left >= PART + GAP {
            shown[at] = PART;
            left -= PART + GAP;
        }
        break;
    }
    for at in order.into_iter().filter(|&at| columns[at].1 > 0) {
        if shown[at] > 0 {
            let more = left.min(columns[at].1 - shown[at]);
            shown[at] += more;
            left -= more;
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_least_important_give_way_first() {
        let columns =
            [(Weight::Kept(0), 10), (Weight::Other(1), 30), (Weight::Read(2), 50), (Weight::Kept(3), 5)];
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
        fn no_name_is_cut_while_anything_less_important_is_there(
            columns in prop::collection::vec((0..3_u8, 1..70_usize), 1..9),
            room in 1..200_usize,
        ) {
            let weigh = |(at, (kind, width)): (usize, (u8, usize))| match kind {
                0 => (Weight::Kept(at), width),
                1 => (Weight::Read(at), width),
                _ => (Weight::Other(at), width),
            };
            let columns: Vec<_> = columns.into_iter().enumerate().map(weigh).collect();
            let shown = fit(&columns, room);
            let there = shown.iter().filter(|&&width| width > 0);
            let taken = there.clone().sum::<usize>() + GAP * (there.count() - 1);
            let most = columns.iter().map(|&(weight, _)| weight).min().unwrap();
            for (&(weight, width), &part) in columns.iter().zip(&shown) {
                prop_assert!(part <= width && (part == width || part == 0 || part >= PART));
                let is_whole = part == width;
                let less = columns.iter().zip(&shown).filter(|((other, _), _)| *other > weight);
                let is_less_there = less.clone().any(|(_, &part)| part > 0);
                prop_assert!(is_whole || !is_less_there || !matches!(weight, Weight::Kept(_)));
                prop_assert!(part > 0 || !is_less_there, "the least important columns are omitted");
                prop_assert!(is_whole || weight != most);
            }
            let alone = columns.iter().find(|(weight, _)| *weight == most).unwrap().1;
            prop_assert!(taken <= room.max(alone));
        }
    }
}
