//! The settings that say how files flow through a pipeline, and the items that one step derives from another.

use std::time::{Duration, SystemTime};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::TryStreamExt;
use phalanx_base::extensions::Extension;
use phalanx_base::fields::FieldError;
use phalanx_jobs::items::{
    Cause, ChunkStore, Content, ContentError, Feed, FileList, Item, ItemFailure, ItemLayout, ItemRun,
    NamedFile, Piece, TreeEntry, Word, read_tree,
};
use serde::{Deserialize, Serialize};

use crate::model::{ITEM_BYTES_MAX, Spec};

/// The environment variable with the time for which a run was scheduled.
pub const TICK_VARIABLE: &str = "PHALANX_TICK";

/// The size limit of a line that becomes an item. The rest of an item's limit is for its encoding.
const LINE_BYTES_MAX: usize = ITEM_BYTES_MAX - 1_024;

#[derive(Serialize, Deserialize)]
pub(crate) struct Layout(ItemLayout);

/// Marks a template whose command reads [`TICK_VARIABLE`], which a control node of 0.1.13 would not set.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadsTick;

/// Marks a step whose files are deleted once the steps that depend on it have succeeded.
#[derive(Debug, Serialize, Deserialize)]
pub struct Temporary;

/// Makes a step keep track of the order of the pipeline's source, although its items arrive in any order. The step also
/// gets the ordered list of each `after` step's files, as `{inputs}/STEP.list`.
#[derive(Debug, Serialize, Deserialize)]
pub struct SourceOrder;

/// The `after` steps whose items are joined to those of the `each` step. Their files are not in `{inputs}`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Joined(pub Vec<String>);

impl Extension for SourceOrder {
    const TAG: u16 = 24;
    const IS_CRITICAL: bool = true;
}

impl Extension for Joined {
    const TAG: u16 = 25;
    const IS_CRITICAL: bool = true;
}

impl Extension for Layout {
    const TAG: u16 = 10;
    const IS_CRITICAL: bool = true;
}

/// The tick of a schedule's run whose items are calls of a handler, in Unix milliseconds.
#[derive(Serialize, Deserialize)]
pub(crate) struct Tick(u64);

impl Extension for Tick {
    const TAG: u16 = 31;
    const IS_CRITICAL: bool = false;
}

impl Extension for ReadsTick {
    const TAG: u16 = 11;
    const IS_CRITICAL: bool = true;
}

impl Extension for Temporary {
    const TAG: u16 = 12;
    const IS_CRITICAL: bool = true;
}

impl Spec {
    /// Returns the settings that name the files of the batch's items.
    #[must_use]
    pub fn layout(&self) -> ItemLayout {
        let stored = self.fields.get().ok().flatten().map(|Layout(layout)| layout).unwrap_or_default();
        let value_names = self.fields.get().ok().flatten();
        let hides_position = self.is_cached() || value_names.is_some();
        ItemLayout { input_root: self.input_root(), hides_position, value_names, ..stored }
    }

    /// Returns the [`Joined`] steps.
    #[must_use]
    pub fn joined_steps(&self) -> Vec<String> {
        self.fields.get().ok().flatten().map(|Joined(steps)| steps).unwrap_or_default()
    }

    /// Returns the `after` steps on which every item depends as a whole.
    #[must_use]
    pub fn awaited_steps(&self) -> Vec<&String> {
        let joined = self.joined_steps();
        self.step.iter().flat_map(|step| &step.after).filter(|name| !joined.contains(name)).collect()
    }

    /// Returns whether the step gets all its items at once, when its `each` step has succeeded. Only then can it know which
    /// lines are repeated, or which items have no partner.
    pub(crate) fn is_fed_at_once(&self) -> bool {
        self.has::<Joined>() || (self.has::<SourceOrder>() && self.layout().feed == Feed::Line)
    }

    /// Stores a layout, unless it is the default, which nodes of 0.1.13 can run.
    ///
    /// # Errors
    /// Fails if the fields would be too large.
    pub fn set_layout(&mut self, layout: ItemLayout) -> Result<(), FieldError> {
        if layout == ItemLayout::default() { Ok(()) } else { self.fields.set(&Layout(layout)) }
    }

    /// Returns whether the step is [`Temporary`].
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.has::<Temporary>()
    }

    /// Returns the tick that the handlers of a schedule's run see.
    pub(crate) fn tick(&self) -> Option<SystemTime> {
        let Tick(unix_ms) = self.fields.get().ok()??;
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms))
    }

    /// Passes a schedule's tick to the items. A command gets the text as [`TICK_VARIABLE`], unless the batch sets that. A
    /// command that may be cached must mention the variable, and a cached handler gets no tick, because no result could
    /// be reused otherwise.
    pub(crate) fn set_tick(&mut self, unix_ms: u64, tick: &str) {
        if self.template.is_empty() && !self.is_cached() {
            // The fields that a builder can set are far below their size limit.
            let _ = self.fields.set(&Tick(unix_ms));
        }

        let gets_tick = !self.layout().hides_position || self.has::<ReadsTick>();
        let Some(mut command) = self.command().filter(|_| gets_tick) else { return };
        let value = Word(vec![Piece::Text(tick.to_owned().into())]);
        command.environment.entry(TICK_VARIABLE.to_owned()).or_insert(value);
        if let Ok(template) = postcard::to_vec(&command) {
            self.template = template.into();
        }
    }
}

/// Returns the layout that names the main result of each item of `spec`, for a step that takes whole items.
pub(crate) fn result_layout(spec: &Spec) -> ItemLayout {
    let command = spec.command().filter(|it| !it.pieces().any(|piece| matches!(piece, Piece::Out(_))));
    let layout = spec.layout();
    ItemLayout { out_name: command.and_then(|command| command.stdout_file).or(layout.out_name), ..layout }
}

/// Calls `visit` with each entry of a [list of inputs](ItemRun::inputs).
pub(crate) async fn visit_inputs(
    list: &Content,
    store: &dyn ChunkStore,
    mut visit: impl FnMut(NamedFile),
) -> Result<(), ContentError> {
    let damaged = || ContentError("the list of the step's input files is damaged".to_owned());
    let mut pieces = list.stream(store);
    let mut buffer = BytesMut::new();

    while let Some(piece) = pieces.try_next().await? {
        buffer.extend_from_slice(&piece);
        while let Some((len, rest)) = buffer.split_first_chunk()
            && let Some(entry) = rest.get(..u32::from_le_bytes(*len) as usize)
        {
            visit(postcard::from_bytes(entry).map_err(|_| damaged())?);
            buffer.advance(len.len() + entry.len());
        }
    }
    if buffer.is_empty() { Ok(()) } else { Err(damaged()) }
}

/// Turns the lines of a file into items. Blank lines are skipped, and an invalid line becomes an item that fails.
pub(crate) struct LineSplitter {
    name: String,
    /// The number of values, which tabs separate if there are several.
    width: usize,
    number: u64,
    line: Vec<u8>,
}

impl LineSplitter {
    /// Starts the file `name` for the step `spec`.
    pub(crate) fn new(spec: &Spec, name: &[u8]) -> Self {
        let step = spec.step.as_ref().and_then(|step| step.each.as_deref()).unwrap_or_default();
        let name = format!("{step}/{:.200}", String::from_utf8_lossy(name));
        Self { name, width: spec.values.unwrap_or(1), number: 0, line: Vec::new() }
    }

    /// Returns the items of the lines that end in the next piece of the file.
    pub(crate) fn push(&mut self, piece: &[u8]) -> Vec<Item> {
        let mut items = Vec::new();
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend(part.iter().take(LINE_BYTES_MAX + 1 - self.line.len()));
            if part.ends_with(b"\n") {
                items.extend(self.end_line());
            }
        }
        items
    }

    /// Returns the item of the current line. Call this at the end of the file, which may lack a newline.
    pub(crate) fn end_line(&mut self) -> Option<Item> {
        self.number += 1;
        let line = std::mem::take(&mut self.line);
        let text = line.strip_prefix("\u{feff}".as_bytes()).filter(|_| self.number == 1).unwrap_or(&line);
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        let fields = text.split(|byte| self.width > 1 && *byte == b'\t');
        let problem = match fields.clone().count() {
            _ if line.len() > LINE_BYTES_MAX => format!("exceeds {LINE_BYTES_MAX} bytes"),
            _ if text.trim_ascii().is_empty() => return None,
            _ if text.contains(&0) => "contains a zero byte, so the file is not text".to_owned(),
            count if count != self.width => {
                format!("must have {} values with tabs between them, but has {count}", self.width)
            }
            _ => return Some(Item::new(fields.map(Bytes::copy_from_slice).collect(), None)),
        };
        let problem = Some(format!("line {} of {} {problem}", self.number, self.name));
        Some(Item::new(Vec::new(), FileList { problem, ..FileList::default() }.encode()))
    }
}

/// Checks an attempt's output name and list of files, and reads the list if it is a tree.
pub(crate) async fn load_file_list(run: &mut ItemRun) -> Result<(), ItemFailure> {
    let invalid = |problem: String| ItemFailure::new(Cause::Aborted, &problem);
    if run.layout.has_file_lists() && run.item.file.is_some() {
        let list = run.layout.file_list(&run.item);
        let mut list = list.ok_or_else(|| invalid("the list of the item's files is damaged".into()))?;
        if let Some(problem) = list.problem {
            return Err(invalid(problem));
        } else if let Some(tree) = list.tree.take() {
            let mut entries = read_tree(&tree, &*run.store);
            while let Some(entry) = entries.try_next().await? {
                match entry {
                    TreeEntry::File(file, age) => list.files.push((file, age)),
                    TreeEntry::Directory(path) => list.files.push((NamedFile::directory(&path), 0)),
                    TreeEntry::Link { .. } | TreeEntry::Shared(_) => {}
                }
            }
            run.item.file = list.encode();
        }
    }
    run.layout.check_name(run.index, &run.item).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use phalanx_jobs::items::Feed;

    use super::*;

    #[test]
    fn lines_do_not_depend_on_the_pieces_of_their_file() {
        let layout = ItemLayout { feed: Feed::Line, ..ItemLayout::default() };
        let text = format!("\u{feff}a\t1\r\n\n \nb\n{}\n\0\t\n $(c)\t", "x".repeat(ITEM_BYTES_MAX));
        for size in [1, 7, text.len()] {
            let mut lines = LineSplitter { name: "f".into(), width: 2, number: 0, line: Vec::new() };
            let mut items: Vec<_> = text.as_bytes().chunks(size).flat_map(|it| lines.push(it)).collect();
            items.extend(lines.end_line());
            let show = |item: &Item| match layout.file_list(item) {
                Some(list) => list.problem.unwrap()[..16].to_owned(),
                None => String::from_utf8(item.values.join(&b'|')).unwrap(),
            };
            let expected = ["a|1", "line 4 of f must", "line 5 of f exce", "line 6 of f cont", " $(c)|"];
            assert_eq!(Vec::from_iter(items.iter().map(show)), expected);
        }
    }

    #[test]
    fn different_values_get_different_visible_names() {
        let layout = ItemLayout { hides_position: true, ..ItemLayout::default() };
        let rows = ["a|0.5", "a_b|c", "a|b_c", "a/b|c", "a b|c", "..", "", &"x".repeat(300)];
        let item = |row: &str| Item::new(row.split('|').map(|it| it.to_owned().into()).collect(), None);
        let names = rows.map(|row| item(row).name(7, &layout));
        assert_eq!((&names[0][..], BTreeSet::from_iter(&names).len()), (&b"a_0.5"[..], rows.len()));
        assert!(names.iter().all(|name| name[0] != b'.' && name.len() < 255 && !name.contains(&b'/')));
    }
}
