//! The sources of a batch's items.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{
    ITEM_BYTES_MAX, InputDirectory, Items, Patterns, S3Input, S3Url, Selection, Spec, Walk,
};
use phalanx_jobs::items::{Content, Item};

use super::file_columns::FileColumns;
use super::lines::{Lines, too_large};
use super::pages::{ItemIterator, Pages, encoded_size};
use super::records::{self, Records, Rows};
use super::table;
use super::uploads::as_path;
use super::warnings::WarningSink;
use crate::error::{invalid, unreadable};
use crate::form::placeholders::{ITEM_TEXT_BYTES_MAX, parse_range, range_warning};
use crate::form::{BatchForm, Delimiter, FormError, ItemValues, LocalFiles, parse_items};

/// The argument that starts a list of values.
pub const LIST: &str = ":::";

/// The number of items in memory whose files are sent before any of them is added.
const ROWS_PER_PORTION: usize = 8_192;

/// The limit on the combinations of `:::` lists. Each is stored, unlike the numbers of a range.
const COMBINATIONS_MAX: usize = 1_000_000_000;

/// The limit on [`Origins::jumps`], because a pipe may never end.
const JUMPS_MAX: usize = 1 << 20;

/// The options that select the items. Those without a comment have the meaning of the flag of `phalanx batch run`.
#[derive(Clone, Default)]
pub struct SourceOptions {
    pub range: Option<String>,
    pub each: Option<PathBuf>,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    pub follow_links: bool,
    pub no_copy: bool,
    pub lines: Option<PathBuf>,
    pub null: bool,
    pub csv: Option<PathBuf>,
    pub header: bool,
    pub no_header: bool,
    pub delimiter: Option<Delimiter>,
    pub jsonl: Option<PathBuf>,
    /// The output directory, which `--each` must skip.
    pub output: Option<PathBuf>,
    /// Whether a partial page of text is sent when the input is slow.
    pub is_streamed: bool,
    /// Whether the files of `--each` keep their modification times.
    pub keeps_times: bool,
    pub warnings: WarningSink,
}

/// Items that have not been read yet.
pub struct Source {
    /// The names of the values, if they have any.
    pub columns: Vec<String>,
    /// The number of values of each item.
    pub width: usize,
    /// The directory of the files to send. Each item has a relative name, and a placeholder for the content.
    pub root: Option<PathBuf>,
    /// The directory and the selection of `--each`, if its files are sent.
    pub directory: Option<InputDirectory>,
    /// The objects that the cluster lists when the batch starts. The source then has no items itself.
    pub objects: Option<S3Input>,
    /// Whether the row that names the columns looks like data.
    pub is_header_doubtful: bool,
    /// The values that name files to send, if there are any.
    pub file_columns: Option<FileColumns>,
    /// The size of the files to send, unless they are all files below `root`. It is 0 if unknown.
    pub bytes: Option<u64>,
    pub origins: Arc<Mutex<Origins>>,
    pub pages: Pages,
}

/// The lines of a file from which the items so far were read.
#[derive(Default)]
pub struct Origins {
    name: String,
    /// The index and the line of each item that is not on the line after the previous item.
    jumps: Vec<(u64, u64)>,
}

/// Refuses the separators of GNU parallel that would otherwise become arguments or items.
pub fn check_separators(words: &[OsString]) -> Result<(), BatchError> {
    let problem = words.iter().find_map(|word| match word.to_str()? {
        ":::+" | "::::+" => {
            Some("linked lists (:::+) are not supported: put the pairs into a file for --csv")
        }
        "::::" => Some(":::: is not supported: use --lines FILE"),
        _ => None,
    });
    problem.map_or(Ok(()), |problem| Err(invalid(problem)))
}

/// Returns the path of the file that an item of a source with this `root` sends. That is the path in the item's placeholder, or
/// else its name.
pub(super) fn input_path(root: &Path, item: &Item) -> PathBuf {
    let path = match &item.file {
        Some(Content::Inline(path)) if !path.is_empty() => path,
        _ => item.values.first().map_or(&[][..], |name| name),
    };
    root.join(as_path(path))
}

impl Source {
    /// Returns the source of a command that runs once.
    pub fn single() -> Self {
        Self::new(0, Pages::in_memory([Items::List(vec![Item::default()])]))
    }

    /// Returns the source of items that are already in memory.
    pub(crate) fn of_rows(rows: &[ItemValues]) -> Result<Self, FormError> {
        let Some((items, width)) = parse_items(rows)? else { return Ok(Self::new(1, Pages::default())) };
        let portions = items.chunks(ROWS_PER_PORTION).map(|portion| Items::List(portion.to_vec()));
        Ok(Self::new(width, Pages::in_memory(Vec::from_iter(portions))))
    }

    pub(crate) fn of_range(range: &str, warnings: &WarningSink) -> Result<Self, BatchError> {
        if let Some(text) = range_warning(range) {
            warnings.input(&text).map_err(invalid)?;
        }
        Ok(Self::new(1, Pages::in_memory([parse_range(range)?])))
    }

    fn new(width: usize, pages: Pages) -> Self {
        Self {
            columns: Vec::new(),
            width,
            root: None,
            directory: None,
            objects: None,
            is_header_doubtful: false,
            file_columns: None,
            bytes: None,
            origins: Arc::default(),

            pages,
        }
    }

    /// Returns whether each item is a file.
    pub fn has_files(&self) -> bool {
        self.root.is_some() || self.objects.is_some()
    }

    /// Reads all items into memory and returns them. They can then be read again.
    pub async fn read_ahead(&mut self) -> Result<Vec<Items>, BatchError> {
        let mut pages = Vec::new();
        while let Some(page) = self.pages.next().await? {
            pages.push(page);
        }
        self.pages = Pages::in_memory(pages.clone());
        Ok(pages)
    }

    /// Names an item that has been read, by its line if it has one.
    pub fn label(&self, index: u64) -> String {
        let line = self.origins.lock().ok().and_then(|origins| {
            let (first, line) = origins.jumps.iter().rfind(|(first, _)| *first <= index)?;
            let is_known = origins.jumps.get(JUMPS_MAX - 1).is_none_or(|(last, _)| index <= *last);
            is_known.then(|| format!("line {} of {}", line + index - first, origins.name))
        });
        line.unwrap_or_else(|| format!("item {}", index + 1))
    }

    /// Warns if the header of a CSV file seems to be its first item.
    pub fn check_header(&self, warnings: &WarningSink) -> Result<(), String> {
        let text = "1 row is not run, because it is taken as the header although it looks like data: add --no-header, \
                    or confirm the header with --header";
        if self.is_header_doubtful { warnings.input(text) } else { Ok(()) }
    }
}

impl SourceOptions {
    /// Returns the options that the keys of a batch file in `directory` stand for.
    pub fn of(form: &BatchForm, directory: &Path) -> Self {
        let resolve = |path: &Option<PathBuf>| {
            let path = path.as_ref()?;
            Some(if path.as_os_str() == "-" || S3Url::is_url(path) {
                path.clone()
            } else {
                directory.join(path)
            })
        };
        Self {
            range: form.range.clone(),
            each: resolve(&form.local.each),
            include: form.local.include.clone(),
            exclude: form.local.exclude.clone(),
            follow_links: form.local.follow_links,
            no_copy: form.local.no_copy,
            lines: resolve(&form.local.lines),
            null: form.local.null,
            csv: resolve(&form.local.csv),
            header: form.local.header,
            no_header: form.local.no_header,
            delimiter: form.local.delimiter,
            jsonl: resolve(&form.local.jsonl),
            ..Self::default()
        }
    }

    /// Sets the keys of a batch file that stand for these options.
    pub(super) fn fill(&self, form: &mut BatchForm) {
        form.range.clone_from(&self.range);
        form.local = LocalFiles {
            each: self.each.clone(),
            include: self.include.clone(),
            exclude: self.exclude.clone(),
            follow_links: self.follow_links,
            no_copy: self.no_copy,
            lines: self.lines.clone(),
            null: self.null,
            csv: self.csv.clone(),
            header: self.header,
            no_header: self.no_header,
            delimiter: self.delimiter,
            jsonl: self.jsonl.clone(),
            ..std::mem::take(&mut form.local)
        };
    }

    /// Returns whether the items are read from files on this machine.
    pub fn is_local(&self) -> bool {
        self.is_given() && self.range.is_none() && !self.has_objects()
    }

    /// Returns whether the items are objects in S3.
    pub fn has_objects(&self) -> bool {
        self.each.as_ref().is_some_and(S3Url::is_url)
    }

    /// Returns the common prefix of the items, if they are the absolute paths of files that are not sent.
    pub fn input_root(&self) -> Option<Bytes> {
        let root = std::path::absolute(self.each.as_ref().filter(|_| self.no_copy)?).ok()?;
        Some(root.join("").into_os_string().into_vec().into())
    }

    pub(super) fn text_file(&self) -> Option<&PathBuf> {
        self.lines
            .as_ref()
            .or(self.csv.as_ref())
            .or(self.jsonl.as_ref())
            .filter(|path| path.as_os_str() != "-")
    }

    /// Returns whether the items come from a directory or a regular file, and not from a pipe that may never end.
    pub fn is_finite(&self) -> bool {
        self.each.is_some() || self.text_file().is_some_and(|path| path.is_file())
    }

    /// Returns the file columns of a batch whose paths are relative to `directory`.
    pub fn file_columns(&self, spec: &Spec, directory: &Path) -> Option<FileColumns> {
        FileColumns::of(spec, self.file_directories(directory))
    }

    /// Returns the directories to which the values that name files may be relative.
    pub(super) fn file_directories(&self, directory: &Path) -> [PathBuf; 2] {
        let beside_table = self.text_file().and_then(|path| path.parent()).unwrap_or(directory);
        [directory, beside_table].map(Path::to_owned)
    }

    /// Returns whether the items come from standard input or from a named pipe. `has_lists` says whether `:::` gives them.
    pub(super) fn reads_pipe(&self, has_lists: bool) -> bool {
        !has_lists && self.range.is_none() && !self.is_finite()
    }

    pub fn has_header(&self) -> bool {
        self.csv.is_some() && !self.no_header
    }

    pub fn is_given(&self) -> bool {
        self.range.is_some()
            || self.null
            || [&self.each, &self.lines, &self.csv, &self.jsonl].iter().any(|path| path.is_some())
    }

    /// Opens the source. `lists` is the end of the command line, from its first `:::`. If `may_be_absent` is
    /// set, standard input is not the default, and no source means no items.
    pub fn open(&self, lists: &[OsString], may_be_absent: bool) -> Result<Source, BatchError> {
        let source = Source::new;
        let selects = self.follow_links || !self.include.is_empty() || !self.exclude.is_empty();
        if selects && self.each.is_none() {
            return Err(invalid("--include, --exclude and --follow-links need --each"));
        }
        if !lists.is_empty() {
            if self.is_given() {
                return Err(invalid("::: cannot be combined with another source of items"));
            }
            let values =
                |list: &[OsString]| list.iter().map(|value| value.clone().into_vec().into()).collect();
            let lists: Vec<Vec<Bytes>> = lists.split(|word| word == LIST).skip(1).map(values).collect();
            return Ok(source(lists.len(), Pages::of(product(lists)?)?));
        }
        if let Some(range) = &self.range {
            return Source::of_range(range, &self.warnings);
        }
        if self.has_objects() {
            return Ok(Source {
                objects: Some(self.objects().map_err(invalid)?),
                ..source(1, Pages::default())
            });
        }
        if let Some(directory) = &self.each {
            let root =
                std::path::absolute(directory).map_err(|error| invalid(unreadable(directory, &error)))?;
            let pages = Pages::of(self.files(root.clone()).map_err(invalid)?)?;
            let directory = InputDirectory {
                path: root.clone().into_os_string().into_vec().into(),
                include: self.include.clone(),
                exclude: self.exclude.clone(),
                follows_links: self.follow_links,
            };
            return Ok(Source {
                root: (!self.no_copy).then_some(root),
                directory: (!self.no_copy).then_some(directory),
                bytes: selects.then_some(0),
                ..source(1, pages)
            });
        }
        if !self.is_given() && may_be_absent {
            return Ok(source(1, Pages::default()));
        }
        if !self.is_given() && io::stdin().is_terminal() {
            return Err(invalid(
                "no items: use --range, --each, --lines, --csv, --jsonl or :::, or pipe lines in",
            ));
        }
        self.open_text()
    }

    fn objects(&self) -> Result<S3Input, String> {
        if self.no_copy || self.follow_links {
            return Err("--no-copy and --follow-links need a directory, and not an s3:// URL".to_owned());
        }
        self.selection()?;

        let url = self.each.as_ref().and_then(|each| each.to_str()).ok_or("the URL is not UTF-8")?;
        Ok(S3Input {
            url: url.parse()?,
            include: self.include.clone(),
            exclude: self.exclude.clone(),
            keeps_times: self.keeps_times,
            is_scheduled: false,
        })
    }

    fn selection(&self) -> Result<Selection, String> {
        Ok(Selection {
            include: Patterns::new(&self.include)?,
            exclude: Patterns::new(&self.exclude)?,
            follows_links: self.follow_links,
            output: self.output.as_ref().and_then(|path| fs::canonicalize(path).ok()),
        })
    }

    /// Returns the files in the output directory to which the links of `--each` lead.
    pub(super) fn linked_inputs(&self) -> Vec<PathBuf> {
        // The walk that lists the items reports all errors and warnings.
        let (Some(root), true, Ok(selection)) = (&self.each, self.follow_links, self.selection()) else {
            return Vec::new();
        };
        let Some(output) = selection.output.clone() else { return Vec::new() };

        let paths = Walk::new(root.clone(), selection).into_iter().flatten().flatten();
        let real_paths = paths.filter_map(|path| root.join(path).canonicalize().ok());
        real_paths.filter(|real| real.starts_with(&output)).collect()
    }

    fn files(&self, root: PathBuf) -> Result<ItemIterator, String> {
        if root.is_file() || (!root.exists() && root.to_string_lossy().contains('*')) {
            let remedy = "select files with a pattern, as in --each DIR --include '*.txt'";
            return Err(format!("{} is not a directory: {remedy}", root.display()));
        }
        for pattern in self.include.iter().chain(&self.exclude) {
            let path = Path::new(pattern.trim_start_matches("./"));
            let is_root = |it: &&Path| root.ends_with(it) && (it.is_absolute() || !root.join(it).exists());
            if let Some(prefix) =
                path.ancestors().skip(1).find(is_root).filter(|_| root.exists()).map(Path::display)
            {
                self.warnings.input(&format!(
                    "{pattern:?} matches nothing, because patterns are relative to the directory of --each: remove \
                     \"{prefix}/\""
                ))?;
            }
        }

        let mut walk = Walk::new(root.clone(), self.selection()?)?;
        let warnings = self.warnings.clone();
        let paths = std::iter::from_fn(move || {
            walk.next().or_else(|| warnings.input(&walk.take_warning()?).err().map(Err))
        });

        let Self { no_copy, keeps_times, .. } = *self;
        Ok(Box::new(paths.map(move |path| {
            let path = path?;
            let absolute = root.join(&path);
            if no_copy {
                return Ok(Item::new(vec![absolute.into_os_string().into_vec().into()], None));
            }

            let mut item = Item::new(vec![path.into_os_string().into_vec().into()], Some(Content::default()));
            if keeps_times {
                let time = absolute.metadata().and_then(|it| it.modified());
                item.set_modified(time.map_err(|error| unreadable(&absolute, &error))?);
            }
            Ok(item)
        })))
    }

    fn open_text(&self) -> Result<Source, BatchError> {
        let path = self.text_file();
        let name = path.map_or("standard input".to_owned(), |path| path.display().to_string());
        let lines = match path {
            Some(path) => File::open(path).and_then(|file| Lines::new(BufReader::new(file), self.null)),
            None => Lines::new(BufReader::new(io::stdin()), self.null),
        };
        let lines = lines.map_err(|error| invalid(format!("cannot read {name}: {error}")))?;
        let opened = match (&self.csv, &self.jsonl) {
            (Some(_), _) => table::open(lines, !self.no_header, self.delimiter, &self.warnings),
            (_, Some(_)) => records::json_lines(lines),
            _ => Ok(records::plain(lines)),
        };
        let Records { columns, width, is_header_doubtful, rows } =
            opened.map_err(|error| invalid(format!("{name}: {error}")))?;
        let origins = Arc::new(Mutex::new(Origins { name: name.clone(), jumps: Vec::new() }));
        let items = items_of(name, rows, origins.clone());
        let pages = if self.is_streamed { Pages::streamed(items) } else { Pages::of(items) }?;
        Ok(Source {
            columns,
            is_header_doubtful: is_header_doubtful && !self.header,
            origins,
            ..Source::new(width.max(1), pages)
        })
    }
}

fn items_of(name: String, mut rows: Rows, origins: Arc<Mutex<Origins>>) -> ItemIterator {
    let mut expected = 0;
    Box::new(std::iter::from_fn(move || rows().transpose()).zip(0..).map(move |(row, index)| {
        let (line, values) = row.map_err(|error| format!("{name}: {error}"))?;
        if std::mem::replace(&mut expected, line + 1) != line
            && let Ok(mut origins) = origins.lock()
            && origins.jumps.len() < JUMPS_MAX
        {
            origins.jumps.push((index, line));
        }
        checked(Item::new(values, None)).map_err(|error| format!("{name}: line {line}: {error}"))
    }))
}

/// Returns every combination of one value from each list. The last list varies fastest.
fn product(lists: Vec<Vec<Bytes>>) -> Result<ItemIterator, BatchError> {
    let count = lists.iter().try_fold(1_usize, |count, list| count.checked_mul(list.len()));
    let Some(count) = count.filter(|count| *count <= COMBINATIONS_MAX) else {
        return Err(invalid(format!(
            "the ::: lists have more than {COMBINATIONS_MAX} combinations, which a batch cannot store: use --range, and \
             derive the values from its numbers"
        )));
    };

    Ok(Box::new((0..count).map(move |mut rest| {
        let mut values = vec![Bytes::new(); lists.len()];
        for (value, list) in values.iter_mut().zip(&lists).rev() {
            (*value, rest) = (list[rest % list.len()].clone(), rest / list.len());
        }
        checked(Item::new(values, None))
    })))
}

fn checked(item: Item) -> Result<Item, String> {
    let text_bytes: usize = item.values.iter().map(Bytes::len).sum();
    if text_bytes <= ITEM_TEXT_BYTES_MAX && encoded_size(&item) <= ITEM_BYTES_MAX {
        Ok(item)
    } else {
        Err(too_large())
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::*;
    use crate::text::escape;

    /// Returns the columns and then the items, with `|` between values.
    async fn read(arguments: SourceOptions, lists: &[OsString]) -> Result<Vec<String>, String> {
        let mut source = arguments.open(lists, false).map_err(|error| error.to_string())?;
        let mut rows = vec![source.columns.join("|")];
        while let Some(page) = source.pages.next().await.map_err(|error| error.to_string())? {
            for item in (0..page.count()).filter_map(|offset| page.get(offset)) {
                rows.push(escape::bytes(&item.values.join(&b'|')));
            }
        }
        Ok(rows)
    }

    async fn parse(format: &str, text: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let path = |name| (format == name).then(|| file.path().to_owned());
        let arguments = SourceOptions {
            lines: path("lines").or(path("null")),
            null: format == "null",
            csv: path("csv"),
            jsonl: path("jsonl"),
            ..Default::default()
        };
        read(arguments, &[]).await
    }

    #[tokio::test]
    async fn every_encoding_and_line_ending_yields_the_same_lines() {
        for mark in ["", "\u{feff}"] {
            for end in ["\n", "\r\n", "\r"] {
                let text = format!("{mark}Zürich 🦀\n\n \n $(x) \n007").replace('\n', end);
                let wide =
                    |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
                let encodings = [text.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
                for bytes in encodings.into_iter().take(if mark.is_empty() { 1 } else { 3 }) {
                    assert_eq!(parse("lines", &bytes).await.unwrap(), ["", "Zürich 🦀", " $(x) ", "007"]);
                }
            }
        }
        assert_eq!(parse("lines", b"Z\xfcrich\n").await.unwrap(), ["", r"Z\xfcrich"]);
        assert_eq!(parse("lines", "1").await.unwrap(), ["", "1"]);
        assert_eq!(parse("null", "1\0 \0\0a\r\nb\0").await.unwrap(), ["", "1", " ", r"a\r\nb"]);
    }

    #[tokio::test]
    async fn csv_is_read_as_spreadsheets_save_it() {
        for text in [
            "id,name\n01,\"a,;\n\n\"\"b\"\n,\n\n2,",
            "\u{feff}\r\nid; name\r\n01;\"a,;\n\n\"\"b\"\r\n;\r\n2;\r\n",
            "id\tname\n01\t\"a,;\n\n\"\"b\"\n2\t\n",
            "sep=:\nid:name\n01:\"a,;\n\n\"\"b\"\n2:\n",
        ] {
            assert_eq!(parse("csv", text).await.unwrap(), ["id|name", r#"01|a,;\n\n"b"#, "2|"], "{text:?}");
        }
        assert_eq!(parse("csv", "\"a,b,c\";d\n1,5;2").await.unwrap(), ["a,b,c|d", "1,5|2"]);
        assert_eq!(parse("csv", "").await.unwrap(), [""]);
    }

    #[tokio::test]
    async fn fields_keep_their_line_endings_and_stray_quotes() {
        for (text, rows) in [
            ("a,b\r\n\"1\r\n2\r3\n\",4\r\n", &[r"1\r\n2\r3\n|4"][..]),
            ("a\tb,c,d\n1\t2,3,4", &["1|2,3,4"]),
            ("1,5;2,5\n3,5;4,5", &["3,5|4,5"]),
            ("a,b\n\"Al\" Y,5\"\n", &["\"Al\" Y|5\""]),
            ("a\tb\n1\t\"x\n2\ty\n3\t7\" z\n4\t\"", &["1|\"x", "2|y", "3|7\" z", "4|\""]),
        ] {
            assert_eq!(parse("csv", text).await.unwrap()[1..], *rows, "{text:?}");
        }
    }

    #[test]
    fn table_that_may_be_misread_is_noticed() {
        let open = |text: &'static str| {
            table::open(
                Lines::new(text.as_bytes(), false).unwrap(),
                true,
                None,
                &WarningSink::default().strict(true),
            )
        };
        for text in
            ["0.1,a\n2,b", "s1,x\ns2,y", "cat.jpg\ndog.jpg", "/a\n/b", "fig\npear", "2026-01-31\n2026-02-01"]
        {
            assert!(open(text).unwrap().is_header_doubtful, "{text:?}");
        }
        for text in
            ["a,b\n1,2", "sample,fastq_1\nsample1,a.fq", "model.depth,km/h\n1.5,3", ",nan\n,1", "Name\nfig"]
        {
            assert!(!open(text).unwrap().is_header_doubtful, "{text:?}");
        }
        assert!(open("a,b\n1,\"x\n2,7\"\n").is_err() && open("a,b\n1,\"x\ny, z\"\n").is_ok());
        assert!(open("a\tb\n1\t\"x\n2\t7\"\n").err().unwrap().contains("quotes join 2 lines"));
    }

    #[tokio::test]
    async fn json_values_keep_their_spelling() {
        let text = "{\"b\": 1.10, \"a\": \"x\\ty\"}\n\n{\"a\": [1, null], \"b\": 12345678901234567890123}";
        assert_eq!(
            parse("jsonl", text).await.unwrap(),
            ["a|b", r"x\ty|1.10", "[1, null]|12345678901234567890123"]
        );
        assert_eq!(parse("jsonl", "1e3\n\"a\"").await.unwrap(), ["", "1e3", "a"]);
        assert_eq!(parse("jsonl", "[1]\n[2]").await.unwrap(), ["", "[1]", "[2]"]);
    }

    #[tokio::test]
    async fn errors_name_the_line() {
        let (long, unclosed) =
            (format!("a\n{}", "x".repeat(1 << 20)), format!("a\n\"{}", "x\n".repeat(1 << 17)));
        for (format, text, expected) in [
            ("lines", &b"ab\n\nc\0"[..], "line 3: contains a NUL byte"),
            ("lines", b"\xff\xfea\0\n\0b", "line 2: is not valid UTF-16"),
            ("lines", long.as_bytes(), "line 2: an item may have at most 127.0 KiB"),
            ("lines", &long.as_bytes()[..(128 << 10) + 1], "line 2: an item may have at most 127.0 KiB"),
            ("lines", b"1\x002\x003\0", "use --null"),
            ("jsonl", b"[{\"a\":1},{\"a\":2}]\n", "is one JSON array"),
            ("csv", b"sep=,\na,b\n\"1\n\",2\n\n3\n", "line 6: has 1 fields, but the header has 2"),
            ("csv", b"a,b\n1,\"2\n3,4\n", "line 2: a quote is not closed"),
            ("csv", unclosed.as_bytes(), "line 2: a quote is not closed"),
            ("csv", b"a,a\n", "names the column \"a\" twice"),
            ("jsonl", b"{\"a\":1}\n{\"a\":}", "line 2: expected value at column 6"),
            ("jsonl", b"{\"a\":1}\n{}", "line 2: lacks the key \"a\""),
            ("jsonl", b"{\"a\":1}\n{\"a\":1,\"b\":2}", "line 2: has the key \"b\""),
        ] {
            let error = parse(format, text).await.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn long_input_is_split_into_pages_without_loss() {
        let lines: Vec<String> = (0..3_000).map(|number| format!("{number:0200}")).collect();
        assert!(parse("lines", lines.join("\n")).await.unwrap()[1..] == lines);
    }

    #[tokio::test]
    async fn stream_yields_a_page_before_it_ends() {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let mut pages = Pages::streamed(Box::new(receiver.into_iter())).unwrap();
        sender.send(Ok(Item::default())).unwrap();
        assert_eq!(pages.next().await.unwrap().unwrap().count(), 1);
        drop(sender);
        assert_eq!(pages.next().await.unwrap(), None);
    }

    #[tokio::test]
    async fn lists_are_multiplied() {
        let lists = [":::", "a", "b", ":::", "1", "2"].map(OsString::from);
        assert_eq!(read(SourceOptions::default(), &lists).await.unwrap(), ["", "a|1", "a|2", "b|1", "b|2"]);
        assert_eq!(read(SourceOptions::default(), &lists[..4]).await.unwrap(), [""]);

        let huge = Vec::from_iter(lists[..3].iter().cycle().take(3 * 30).cloned());
        assert!(read(SourceOptions::default(), &huge).await.unwrap_err().contains("use --range"));
    }

    #[tokio::test]
    async fn directory_yields_its_regular_files_in_order() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("b/empty")).unwrap();
        for name in [&b"c"[..], b"b/\xff", b"b/1", b"a"] {
            fs::write(root.path().join(OsStr::from_bytes(name)), "").unwrap();
        }
        std::os::unix::fs::symlink(".", root.path().join("loop")).unwrap();
        let each =
            |no_copy| SourceOptions { each: Some(root.path().to_owned()), no_copy, ..Default::default() };
        assert_eq!(read(each(false), &[]).await.unwrap(), ["", "a", "b/1", r"b/\xff", "c"]);
        assert_eq!(Path::new(&read(each(true), &[]).await.unwrap()[1]), root.path().join("a"));
        std::os::unix::fs::symlink("b", root.path().join("d")).unwrap();
        let following = SourceOptions { follow_links: true, include: vec!["[1a]".into()], ..each(false) };
        assert!(read(following.clone(), &[]).await.unwrap_err().contains("form a loop"));
        let excluding = SourceOptions { exclude: vec!["loop/".into(), "/a".into()], ..following };
        assert_eq!(read(excluding, &[]).await.unwrap(), ["", "b/1", "d/1"]);
        let saving = |name| SourceOptions { output: Some(root.path().join(name)), ..each(false) };
        assert_eq!(read(saving("loop/b"), &[]).await.unwrap(), ["", "a", "c"]);
        assert!(read(saving("."), &[]).await.unwrap_err().contains("replace their inputs"));
    }
}
