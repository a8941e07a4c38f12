//! Renders tables with aligned columns.

mod fit;

use super::visible;
use fit::{GAP, Weight, fit};

/// Maximum width to which a column is padded in an untruncated table. A longer cell shifts only the rest of
/// its own row.
const ALIGNED: usize = 64;

const BOLD: &str = "\u{1b}[1m";
const PLAIN: &str = "\u{1b}[0m";

/// A text table with a header row.
#[derive(Debug)]
pub(crate) struct Table {
    head: Vec<&'static str>,
    weights: Vec<Weight>,
    is_whole: bool,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates an empty table. On a narrow terminal, the rightmost columns are truncated or dropped first.
    pub(crate) fn new(head: &[&'static str]) -> Self {
        let weights = (0..head.len()).map(Weight::Other).collect();
        Self { head: head.to_vec(), weights, is_whole: false, rows: Vec::new() }
    }

    /// Marks key columns, most important first: the names that users copy into other commands, and states.
    /// They stay complete as long as any less important column is shown.
    pub(crate) fn keeps(self, columns: &[&str]) -> Self {
        self.weighs(columns, Weight::Kept)
    }

    /// Marks the columns that hold explanations, most important first. They take priority over all but the
    /// key columns, and may be truncated.
    pub(crate) fn reads(self, columns: &[&str]) -> Self {
        self.weighs(columns, Weight::Read)
    }

    /// Disables truncation, for a table whose columns are all needed. A narrow terminal wraps its rows
    /// instead.
    pub(crate) fn stays_whole(self) -> Self {
        Self { is_whole: true, ..self }
    }

    fn weighs(mut self, columns: &[&str], weight: fn(usize) -> Weight) -> Self {
        for (place, name) in columns.iter().enumerate() {
            // An optional column may be absent from this table.
            if let Some(at) = self.head.iter().position(|head| head == name) {
                self.weights[at] = weight(place);
            }
        }
        self
    }

    /// Adds a row. An empty cell is shown as a dash, so that scripts can split rows at whitespace.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let shown =
            |cell: String| if cell.is_empty() { "-".to_owned() } else { visible::line(&cell).into_owned() };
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
        let shown = |room: usize| format!("{room:-<room$}\n{}", self.render_in(Some(room), false));
        [40, 60, 80, 120].map(shown).concat()
    }

    /// Renders the table, with a bold header if `bold` is set. If it exceeds `max_width`, truncated cells end
    /// with `…`, and a final line names the omitted columns.
    pub(crate) fn render_in(&self, room: Option<usize>, bold: bool) -> String {
        let widths = self.widths();
        let room = room.filter(|_| !self.is_whole);
        let shown = match room {
            Some(room) => fit(&self.weights.iter().copied().zip(widths).collect::<Vec<_>>(), room),
            None => widths.into_iter().map(|width| width.min(ALIGNED)).collect(),
        };
        let line = |cells: &mut dyn Iterator<Item = &str>| {
            let mut line = String::new();
            for (cell, &width) in cells.zip(&shown).filter(|(_, width)| **width > 0) {
                let cell = if room.is_some() { visible::cut(cell, width) } else { cell.into() };
                line.push_str(&cell);
                line.extend(std::iter::repeat_n(' ', width.saturating_sub(visible::width(&cell)) + GAP));
            }
            line.truncate(line.trim_end().len());
            line
        };
        let head = line(&mut self.head.iter().copied());
        let head = if bold { format!("{BOLD}{head}{PLAIN}") } else { head };
        let mut text = head + "\n";
        for row in &self.rows {
            text.push_str(&line(&mut row.iter().map(String::as_str)));
            text.push('\n');
        }
        let left_out = self.head.iter().zip(&shown).filter(|(_, width)| **width == 0);
        text + &hint(left_out.map(|(name, _)| *name), room.unwrap_or(usize::MAX))
    }

    /// Returns the untruncated width of each column.
    fn widths(&self) -> Vec<usize> {
        let width = |(column, head): (usize, &&str)| {
            let cells = self.rows.iter().filter_map(|row| row.get(column)).map(|cell| visible::width(cell));
            cells.chain([visible::width(head)]).max().unwrap_or(0)
        };
        self.head.iter().enumerate().map(width).collect()
    }
}

/// Returns a note that names the omitted columns, wrapped to `max_width`.
fn hint<'a>(left_out: impl Iterator<Item = &'a str>, room: usize) -> String {
    let names: Vec<&str> = left_out.collect();
    if names.is_empty() {
        return String::new();
    }
    let words = format!("(a wider terminal also shows {})", names.join(", "));
    let mut text = String::new();
    let mut left = room;
    for word in words.split(' ') {
        let width = visible::width(word);
        if !text.is_empty() {
            let fits = left > width;
            text.push(if fits { ' ' } else { '\n' });
            left = if fits { left - 1 } else { room };
        }
        text.push_str(word);
        left = left.saturating_sub(width);
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_nothing_steers_the_terminal() {
        let mut table = Table::new(&["NODE", "ÆTHER"]);
        table.row(["a".to_owned(), String::new()]);
        table.row(["größer".to_owned(), "x\u{1b}[2J".to_owned()]);
        table.row(["東京".to_owned(), "👩‍👩‍👧".to_owned()]);
        let expected = "NODE    ÆTHER\na       -\ngrößer  x\\u{1b}[2J\n東京    👩‍👩‍👧\n";
        assert_eq!(table.render(false), expected);
        assert!(table.render(true).starts_with("\u{1b}[1mNODE    ÆTHER\u{1b}[0m\na"));
    }
}
