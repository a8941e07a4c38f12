//! Renders tables with aligned columns.

use phalanx_base::sorted::SharedSort;

use super::escape;

/// Maximum width to which a column is padded in an untruncated table. A longer cell shifts only the rest of
/// its own row.
const ALIGNED_WIDTH_MAX: usize = 64;

const BOLD: &str = "\u{1b}[1m";
const PLAIN: &str = "\u{1b}[0m";

/// A text table with a header row.
#[derive(Debug)]
pub(crate) struct Table {
    header: Vec<&'static str>,
    priorities: Vec<Priority>,
    is_untruncated: bool,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates an empty table. On a narrow terminal, the rightmost columns are truncated or dropped first.
    pub(crate) fn new(header: &[&'static str]) -> Self {
        let priorities = (0..header.len()).map(Priority::Other).collect();
        Self { header: header.to_vec(), priorities, is_untruncated: false, rows: Vec::new() }
    }

    /// Marks the key columns, most important first. Key columns hold states, or names that users copy into
    /// other commands. They are not truncated as long as any less important column is shown.
    pub(crate) fn key_columns(self, columns: &[&str]) -> Self {
        self.prioritize(columns, Priority::Key)
    }

    /// Marks the columns that hold explanations, most important first. They take priority over all but the
    /// key columns, and may be truncated.
    pub(crate) fn reason_columns(self, columns: &[&str]) -> Self {
        self.prioritize(columns, Priority::Reason)
    }

    /// Disables truncation, for a table whose columns are all needed. A narrow terminal wraps its rows
    /// instead.
    pub(crate) fn untruncated(self) -> Self {
        Self { is_untruncated: true, ..self }
    }

    /// Removes a column if it is empty in every row so far.
    pub(crate) fn without_empty(mut self, column: &str) -> Self {
        let at = self.header.iter().position(|header| *header == column);
        if let Some(at) = at.filter(|at| self.rows.iter().all(|row| row[*at] == "-")) {
            self.header.remove(at);
            self.priorities.remove(at);
            self.rows.iter_mut().for_each(|row| drop(row.remove(at)));
        }
        self
    }

    fn prioritize(mut self, columns: &[&str], priority: fn(usize) -> Priority) -> Self {
        for (rank, name) in columns.iter().enumerate() {
            // An optional column may be absent from this table.
            if let Some(at) = self.header.iter().position(|header| header == name) {
                self.priorities[at] = priority(rank);
            }
        }
        self
    }

    /// Adds a row. An empty cell is shown as a dash, so that scripts can split rows at whitespace.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let shown =
            |cell: String| if cell.is_empty() { "-".to_owned() } else { escape::line(&cell).into_owned() };
        self.rows.push(cells.into_iter().map(shown).collect());
    }

    /// Renders the table without truncation, with a bold header if `bold` is set.
    #[cfg(test)]
    pub(crate) fn render(&self, bold: bool) -> String {
        self.render_in(None, bold)
    }

    /// Renders the table at several terminal widths, each under a ruler of that width.
    #[cfg(test)]
    pub(crate) fn at_widths(&self) -> String {
        let shown = |max_width: usize| {
            format!("{max_width:-<max_width$}\n{}", self.render_in(Some(max_width), false))
        };
        [40, 60, 80, 120].map(shown).concat()
    }

    /// Renders the table, with a bold header if `bold` is set. If it exceeds `max_width`, truncated cells end
    /// with `…`, and a final line names the omitted columns.
    pub(crate) fn render_in(&self, max_width: Option<usize>, bold: bool) -> String {
        let widths = self.widths();
        let max_width = max_width.filter(|_| !self.is_untruncated);
        let shown = match max_width {
            Some(max_width) => {
                fit(&self.priorities.iter().copied().zip(widths).collect::<Vec<_>>(), max_width)
            }
            None => widths.into_iter().map(|width| width.min(ALIGNED_WIDTH_MAX)).collect(),
        };
        let line = |cells: &mut dyn Iterator<Item = &str>| {
            let mut line = String::new();
            for (cell, &width) in cells.zip(&shown).filter(|(_, width)| **width > 0) {
                let cell = if max_width.is_some() { escape::truncate(cell, width) } else { cell.into() };
                line.push_str(&cell);
                line.extend(std::iter::repeat_n(' ', width.saturating_sub(escape::width(&cell)) + GAP));
            }
            line.truncate(line.trim_end().len());
            line
        };
        let header = line(&mut self.header.iter().copied());
        let header = if bold { format!("{BOLD}{header}{PLAIN}") } else { header };
        let mut text = header + "\n";
        for row in &self.rows {
            text.push_str(&line(&mut row.iter().map(String::as_str)));
            text.push('\n');
        }
        let omitted = self.header.iter().zip(&shown).filter(|(_, width)| **width == 0);
        text + &hint(omitted.map(|(name, _)| *name), max_width.unwrap_or(usize::MAX))
    }

    /// Returns the untruncated width of each column.
    fn widths(&self) -> Vec<usize> {
        let width = |(column, header): (usize, &&str)| {
            let cells = self.rows.iter().filter_map(|row| row.get(column)).map(|cell| escape::width(cell));
            cells.chain([escape::width(header)]).max().unwrap_or(0)
        };
        self.header.iter().enumerate().map(width).collect()
    }
}

/// Returns a note that names the omitted columns, wrapped to `max_width`.
fn hint<'a>(omitted: impl Iterator<Item = &'a str>, max_width: usize) -> String {
    let names: Vec<&str> = omitted.collect();
    if names.is_empty() {
        return String::new();
    }
    let note = format!("(a wider terminal also shows {})", names.join(", "));
    let mut text = String::new();
    let mut remaining = max_width;
    for word in note.split(' ') {
        let width = escape::width(word);
        if !text.is_empty() {
            let fits = remaining > width;
            text.push(if fits { ' ' } else { '\n' });
            remaining = if fits { remaining - 1 } else { max_width };
        }
        text.push_str(word);
        remaining = remaining.saturating_sub(width);
    }
    text + "\n"
}

// Decides which columns of a table fit a terminal, and how wide each one is.

/// The number of spaces between columns.
const GAP: usize = 2;

/// The width that a reason column gets before any less important column is shown.
const REASON_WIDTH: usize = 40;

/// The minimum width of a truncated column. A narrower column is shown in full or not at all, because a
/// truncated number would read as a different number.
const TRUNCATED_WIDTH_MIN: usize = 16;

/// The priority of a column, ordered from most to least important. The number ranks columns of the same kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// A column with a state, or with a name that users copy. It is truncated or dropped only after all less
    /// important columns have been.
    Key(usize),
    /// A column that holds an explanation, which is useful even when it is truncated.
    Reason(usize),
    /// A column of any other kind. Among these columns, those further left are more important.
    Other(usize),
}

impl Priority {
    /// Returns the minimum width for a column of this priority whose full width is `width`. Less important
    /// columns are shown only if this column gets at least the minimum.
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
fn fit(columns: &[(Priority, usize)], max_width: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.shared_sort_by_key(|&at| columns[at].0);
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
    fn columns_are_aligned_and_control_characters_are_escaped() {
        let mut table = Table::new(&["NODE", "ÆTHER"]);
        table.row(["a".to_owned(), String::new()]);
        table.row(["größer".to_owned(), "x\u{1b}[2J".to_owned()]);
        table.row(["東京".to_owned(), "👩‍👩‍👧".to_owned()]);
        let expected = "NODE    ÆTHER\na       -\ngrößer  x\\u{1b}[2J\n東京    👩‍👩‍👧\n";
        assert_eq!(table.render(false), expected);
        assert!(table.render(true).starts_with("\u{1b}[1mNODE    ÆTHER\u{1b}[0m\na"));
    }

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
