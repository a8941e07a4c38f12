//! Repeats measurements whose result is too close to the target to decide.

use super::Row;

/// Measures a group of benchmark rows with `rounds` rounds. A row is undecided if some of its rounds meet its
/// target and others miss it. If a row selected by `is_wanted` is undecided, measures the whole group again
/// with `2 * rounds + 1` rounds, and returns only the new results.
pub(crate) fn measure_with_rerun(
    rounds: usize,
    is_wanted: impl Fn(&Row) -> bool,
    measure: impl Fn(usize) -> Vec<Row>,
) -> Vec<Row> {
    let found = measure(rounds);
    let Some(row) = found.iter().find(|row| is_wanted(row) && row.is_undecided()) else { return found };
    let more = 2 * rounds + 1;
    eprintln!("bench: {} has rounds on both sides of its target; repeating with {more} rounds", row.name);
    measure(more)
}
