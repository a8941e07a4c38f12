//! `phalanx batch items`: the table of a batch's items.

use clap::{Args, ValueEnum};
use phalanx_commands::results::ItemState;
use phalanx_operator::api::batches::{ItemRow, ListBatchItems};

use super::views::usage_cells;
use crate::exit::Failure;
use crate::output::{Table, escape, print_json_lines_while_read, print_while_read, terminal_width};
use crate::target::Target;

/// The columns of CSV that follow the item's number and values.
const COLUMNS: [&str; 9] =
    ["state", "worker", "attempt", "started", "seconds", "cpu_seconds", "peak_memory", "cause", "output"];

/// The width to which a table truncates an item's output.
const RESULT_WIDTH: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable text
    Table,
    /// Comma-separated values, with a column for each of the items' values
    Csv,
    /// Machine-readable JSON; keys may be added, but never change
    Json,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Each row shows the item's latest attempt. An unknown value is ? in the table, empty in CSV, and null in JSON.
Examples: phalanx batch items sweep --state running
          phalanx batch items sweep -o csv > results.csv")]
pub(crate) struct Items {
    /// Name or ID of the batch, or PIPELINE:STEP
    batch: String,
    /// Only the items in these states; failed includes cancelled
    #[arg(long, value_delimiter = ',', value_parser = ItemState::ALL.map(ItemState::name))]
    state: Vec<String>,
    /// Only the items whose latest attempt is on this worker
    #[arg(long, value_name = "NAME")]
    worker: Option<String>,
    /// Only the items with a greater number
    #[arg(long, value_name = "NUMBER")]
    after: Option<u64>,
    /// Maximum number of items [default: all]
    #[arg(long, value_name = "NUMBER")]
    limit: Option<usize>,
    #[command(flatten)]
    target: Target,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table", value_name = "FORMAT")]
    output: Format,
}

impl Items {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { batch: name, state, worker, after, limit, target, output } = self;
        let query = ListBatchItems { name, state, worker, after, limit };
        let mut lister = query.open(&target.context().await?).await?;
        let mut rows = ItemRow::next_page(&mut lister).await?;
        let mut is_first = true;
        let (names, width) = (lister.batch.spec.columns.clone(), lister.batch.spec.values);
        let width = width.or(rows.first().map(|row| row.values.len())).unwrap_or(0).max(names.len());
        let spec = &lister.batch.spec;
        let has_settings = spec.revision() > 0 || spec.retry_policy().max_memory > 0;
        while is_first || !rows.is_empty() {
            match output {
                Format::Table => {
                    let text = table(&rows, &names, has_settings).render_in(terminal_width(), false);
                    print_while_read(
                        text.split_once('\n').filter(|_| !is_first).map_or(&text, |(_, rows)| rows),
                    )?;
                }
                Format::Csv => {
                    let header = is_first.then(|| csv_header(&names, width));
                    let lines = header.into_iter().chain(rows.into_iter().map(|row| csv_row(row, width)));
                    print_while_read(&lines.collect::<String>())?;
                }
                Format::Json => {
                    let lines: Vec<_> = rows.iter().flat_map(serde_json::to_string).collect();
                    print_json_lines_while_read(format!(
                        "{}\n{}",
                        if is_first { "[" } else { "," },
                        lines.join(",\n")
                    ))?;
                }
            }
            rows = ItemRow::next_page(&mut lister).await?;
            is_first = false;
        }
        if output == Format::Json {
            print_while_read("\n]\n")?;
        }
        Ok(lister.check_complete()?)
    }
}

fn table(rows: &[ItemRow], names: &[String], has_settings: bool) -> Table {
    let header = ["ITEM", "STATE", "WORKER", "ATTEMPT", "TIME", "CPU", "MEMORY", "VALUES", "RESULT"];
    let columns: Vec<_> = header.into_iter().chain(has_settings.then_some("SETTINGS")).collect();
    let mut table = Table::new(&columns).key_columns(&["ITEM", "STATE"]);
    for row in rows {
        let mut cells = vec![row.item.to_string(), row.state.clone()];
        cells.extend(row.cached.then(|| "(cached)".to_owned()));
        if let Some(worker) = &row.worker {
            cells.extend([worker.clone(), row.attempt.map_or("?".to_owned(), |number| number.to_string())]);
            cells.extend(usage_cells(row.seconds, row.cpu_seconds, row.peak_memory));
        }
        cells.resize(header.len() - 2, String::new());
        let named = |(at, value): (usize, &String)| {
            names.get(at).map_or(value.clone(), |name| format!("{name}={value}"))
        };
        cells.push(row.values.iter().enumerate().map(named).collect::<Vec<_>>().join(" "));
        let unread = if row.state == "succeeded" { "…" } else { "" };
        let result = row.cause.as_deref().or(row.output.as_deref()).unwrap_or(unread);
        cells.push(escape::truncate(&escape::line(result.trim_end()), RESULT_WIDTH).into_owned());
        let unrecorded = if row.state == "succeeded" { "as submitted" } else { "" };
        let settings = row.settings.as_ref().map_or(unrecorded, |it| &it.summary);
        cells.extend(has_settings.then(|| settings.to_owned()));
        table.row(cells);
    }
    table
}

fn csv_header(names: &[String], width: usize) -> String {
    let name = |at: usize| match names.get(at).filter(|name| !name.is_empty()) {
        Some(name) if name == "item" || COLUMNS.contains(&name.as_str()) => format!("value_{name}"),
        Some(name) => name.clone(),
        None => format!("value_{}", at + 1),
    };
    csv_line(["item".to_owned()].into_iter().chain((0..width).map(name)).chain(COLUMNS.map(str::to_owned)))
}

fn csv_row(mut row: ItemRow, width: usize) -> String {
    fn text(value: Option<impl ToString>) -> String {
        value.map(|value| value.to_string()).unwrap_or_default()
    }
    // The header is printed already, and a queue's later items may have more values. The last column takes them all.
    let surplus = row.values.split_off(width.min(row.values.len()));
    if let Some(last) = row.values.last_mut() {
        last.extend(surplus.iter().flat_map(|value| ["\t", value]));
    }
    row.values.resize(width, String::new());
    let rest = [
        row.state,
        text(row.worker),
        text(row.attempt),
        text(row.started),
        text(row.seconds),
        text(row.cpu_seconds),
        text(row.peak_memory),
        text(row.cause),
        text(row.output.as_deref().map(|output| output.trim_end_matches(['\r', '\n']))),
    ];
    csv_line([row.item.to_string()].into_iter().chain(row.values).chain(rest))
}

/// Formats a record. A cell that a spreadsheet would evaluate gets a leading apostrophe, unless it is a number.
fn csv_line(cells: impl Iterator<Item = String>) -> String {
    let format = |mut cell: String| {
        let is_formula =
            cell.starts_with(['\t', '\r']) || cell.trim_start().starts_with(['=', '+', '-', '@']);
        if is_formula && !cell.parse().is_ok_and(f64::is_finite) {
            cell.insert(0, '\'');
        }
        if cell.contains([',', ';', '"', '\t', '\r', '\n']) {
            format!("\"{}\"", cell.replace('"', "\"\""))
        } else {
            cell
        }
    };
    cells.map(format).collect::<Vec<_>>().join(",") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_keeps_the_values_that_have_no_column() {
        let row =
            ItemRow { item: 2, values: ["a", "b", "c"].map(str::to_owned).into(), ..ItemRow::default() };
        assert!(csv_row(row, 2).starts_with("2,a,\"b\tc\","));
    }

    #[test]
    fn no_cell_is_a_formula_and_numbers_stay_numbers() {
        let cells = ["=1+1", " @a", "-1e-3", "-1+A1", "-inf", "a\",=b"].map(str::to_owned);
        assert_eq!(csv_line(cells.into_iter()), "'=1+1,' @a,-1e-3,'-1+A1,'-inf,\"a\"\",=b\"\n");
        assert!(
            csv_header(&["state".into(), "=a".into()], 3).starts_with("item,value_state,'=a,value_3,state,")
        );
    }
}
