//! The flags that select a batch's items.

use clap::Args;
use phalanx_commands::form::Delimiter;
use phalanx_commands::staging::source::SourceOptions;

use crate::local_path::{LocalPath, Location};

/// The options that select the items
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Items")]
pub(super) struct SourceArguments {
    /// One item for each number, such as 1..100, or 001..100 for leading zeros; both ends are included
    #[arg(long, value_name = "FIRST..LAST", group = "source", allow_hyphen_values = true)]
    range: Option<String>,
    /// One item for each regular file below a directory or s3://BUCKET/PREFIX; the worker gets the file as {in}
    #[arg(long, value_name = "DIR", group = "source")]
    each: Option<Location>,
    /// Take only the files of --each that match a pattern, such as '*.{jpg,png}'; can be repeated
    #[arg(long, value_name = "PATTERN", requires = "each")]
    include: Vec<String>,
    /// Skip the files and directories of --each that match a pattern, such as '.*'; can be repeated
    #[arg(long, value_name = "PATTERN", requires = "each")]
    exclude: Vec<String>,
    /// Follow the symbolic links below the directory of --each
    #[arg(long, requires = "each")]
    follow_links: bool,
    /// Pass absolute paths instead of sending the files, for workers that share this file system
    #[arg(long, requires = "each")]
    no_copy: bool,
    /// One item for each line of a file, or of standard input with -
    #[arg(long, value_name = "FILE", group = "source")]
    lines: Option<LocalPath>,
    /// Lines end with a NUL byte instead of a newline, as `find -print0` writes them
    #[arg(short = '0', long, conflicts_with_all = ["range", "each", "csv", "jsonl"])]
    null: bool,
    /// One item for each row of a CSV file, whose first row names the columns
    #[arg(long, value_name = "FILE", group = "source")]
    csv: Option<LocalPath>,
    /// The first row of the CSV file is an item too
    #[arg(long, requires = "csv")]
    no_header: bool,
    /// Confirm that the first row of the CSV file names the columns
    #[arg(long, requires = "csv", conflicts_with_all = ["no_header", "range", "each", "lines", "jsonl"])]
    header: bool,
    /// Character between the fields of the CSV file, or tab [default: a comma, semicolon or tab in its first row]
    #[arg(long, value_name = "CHARACTER", requires = "csv", conflicts_with_all = ["range", "each", "lines", "jsonl"])]
    delimiter: Option<Delimiter>,
    /// One item for each line of a JSON Lines file
    #[arg(long, value_name = "FILE", group = "source")]
    jsonl: Option<LocalPath>,
}

impl From<SourceArguments> for SourceOptions {
    fn from(flags: SourceArguments) -> Self {
        let SourceArguments {
            range,
            each,
            include,
            exclude,
            follow_links,
            no_copy,
            lines,
            null,
            csv,
            no_header,
            header,
            delimiter,
            jsonl,
        } = flags;
        Self {
            range,
            each: each.map(Into::into),
            include,
            exclude,
            follow_links,
            no_copy,
            lines: lines.map(Into::into),
            null,
            csv: csv.map(Into::into),
            no_header,
            header,
            delimiter,
            jsonl: jsonl.map(Into::into),
            ..Self::default()
        }
    }
}
