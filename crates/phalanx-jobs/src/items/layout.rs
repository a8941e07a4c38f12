//! The names of an item's result and of its input files.

use bytes::Bytes;
use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

use super::{Command, Content, Item, NamedFile, Piece, Transform, Word};

/// The length up to which an item's values are its name. Commands need space for their suffixes.
const PLAIN_NAME_BYTES_MAX: usize = 100;

/// The settings of a batch that decide which paths its placeholders stand for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemLayout {
    /// The directory of the input files, if they are not shipped. Another field of the batch stores it.
    #[serde(skip)]
    pub input_root: Option<Bytes>,
    /// Whether an item's position must not affect its result. This follows from the result cache and from `value_names`.
    #[serde(skip)]
    pub hides_position: bool,
    /// The rules for names that are made of values, if the batch has any. Another field of the batch stores them.
    #[serde(skip)]
    pub value_names: Option<ValueNames>,
    /// The name of each item's result, made of text, values and the item's number.
    pub out_name: Option<Word>,
    /// The positions of the values that name shipped files.
    pub file_columns: Vec<u32>,
    /// How the results of an earlier step become items.
    pub feed: Feed,
}

/// Names the results of items without an input file after their values, whether or not the batch is cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueNames {
    /// The width to which the numbers of a range are padded with zeros.
    pub digits: u8,
    /// Whether the items keep the names of an earlier step, which are made of values too.
    pub are_inherited: bool,
}

/// A field of the batch's spec.
impl Extension for ValueNames {
    const TAG: u16 = 23;
    const IS_CRITICAL: bool = true;
}

/// The part of an earlier step's results that becomes one item.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Feed {
    /// One file.
    #[default]
    File,
    /// All files of one item, with its values.
    Item,
    /// One line of a file.
    Line,
}

/// The input files of an item that may have several. [`Item::file`] holds the encoded list inline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileList {
    /// The name of the earlier step's result, for [`Feed::Item`].
    pub name: Bytes,
    /// The files below `in/`, with their [ages](super::ages).
    pub files: Vec<(NamedFile, u32)>,
    /// The tree that replaces a long list. The runner reads it into `files`.
    pub tree: Option<Content>,
    /// Why the earlier step's result is not a valid item. The item fails with this message.
    pub problem: Option<String>,
}

impl FileList {
    /// Returns the value for [`Item::file`].
    #[must_use]
    pub fn encode(&self) -> Option<Content> {
        postcard::to_vec(self).ok().map(|bytes| Content::Inline(bytes.into()))
    }
}

impl ItemLayout {
    /// Returns whether [`Item::file`] is a [`FileList`].
    #[must_use]
    pub fn has_file_lists(&self) -> bool {
        self.feed != Feed::File || !self.file_columns.is_empty()
    }

    /// Returns the item's list of files, if it has a valid one.
    #[must_use]
    pub fn file_list(&self, item: &Item) -> Option<FileList> {
        match &item.file {
            Some(Content::Inline(list)) if self.has_file_lists() => postcard::from_bytes(list).ok(),
            _ => None,
        }
    }

    /// Returns the contents of an item's input files, or their tree if the list is long.
    #[must_use]
    pub fn contents(&self, item: &Item) -> Vec<Content> {
        match self.file_list(item) {
            Some(list) => list.files.into_iter().map(|(file, _)| file.content).chain(list.tree).collect(),
            None => Vec::from_iter(item.file.clone()),
        }
    }

    /// Returns whether the items of `command` can see their numbers.
    #[must_use]
    pub fn shows_position(&self, command: &Command) -> bool {
        let names = self.out_name.iter().chain(&command.stdout_file).flat_map(|word| &word.0);
        !self.hides_position
            || command.mentions("PHALANX_INDEX")
            || command.pieces().chain(names).any(|piece| *piece == Piece::Number)
    }

    /// Returns the path below `in/` of the file that a value names, or `None` if the value is text or empty. Files keep
    /// their names, and those from one directory stay together, because programs look for an index beside its file.
    #[must_use]
    pub fn column_path(&self, item: &Item, position: u32) -> Option<Vec<u8>> {
        let value = |at: &u32| item.values.get(*at as usize).filter(|value| !value.is_empty());
        let path = self.file_columns.iter().find(|at| **at == position).and_then(value)?;
        let is_beside = |other: &Bytes| Transform::Directory.apply(other) == Transform::Directory.apply(path);
        let first = self.file_columns.iter().position(|at| value(at).is_some_and(is_beside))?;
        Some([format!("{}/", first + 1).as_bytes(), Transform::Name.apply(path)].concat())
    }

    /// Returns the path below `in/` that `{in}` stands for, if it is a shipped file.
    pub(super) fn input_name(&self, item: &Item) -> Option<Bytes> {
        match (&item.file, self.file_columns.first()) {
            (_, Some(first)) => self.column_path(item, *first).map(Into::into),
            // The name is the first field of the list.
            (Some(Content::Inline(list)), _) if self.feed == Feed::Item => postcard::from_bytes(list).ok(),
            (file, _) => file.as_ref().and(item.values.first()).cloned(),
        }
    }

    /// Returns whether a dot in an item's name starts an extension. The dot in a value such as `0.1` does not.
    pub(super) fn has_extension(&self, item: &Item) -> bool {
        let Some(names) = self.value_names else { return true };
        let has_file = self.file_columns.is_empty() && self.feed != Feed::Line && item.file.is_some();
        self.out_name.is_some() || self.relative_path(item).is_some() || (has_file && !names.are_inherited)
    }

    /// Returns the path of an item's file below the [`input_root`](Self::input_root), if the file is not shipped.
    pub(super) fn relative_path(&self, item: &Item) -> Option<Bytes> {
        let root = self.input_root.as_ref()?;
        let path = item.values.first()?;
        path.starts_with(root).then(|| path.slice(root.len()..))
    }

    /// Checks the name that [`out_name`](Self::out_name) gives an item. A hidden name usually comes from an empty
    /// value, and the `*` of a later step would skip the file.
    ///
    /// # Errors
    /// Returns the message for the user.
    pub fn check_name(&self, index: u64, item: &Item) -> Result<(), String> {
        let Some(name) = self.out_name.as_ref().map(|_| item.name(index, self)) else { return Ok(()) };
        let parts = || name.split(|byte| *byte == b'/');
        let problem = if parts().any(|part| matches!(part, b"" | b"..")) {
            "is not a path below the output directory"
        } else if parts().any(|part| part.starts_with(b".")) {
            "would be hidden, because it starts with a dot"
        } else if name.iter().any(u8::is_ascii_control) {
            "contains a control character"
        } else if name.len() > 2_048 || parts().any(|part| part.len() > 255) {
            "is too long"
        } else {
            return Ok(());
        };
        let name = String::from_utf8_lossy(&name[..name.len().min(PLAIN_NAME_BYTES_MAX)]);
        Err(format!("the output name {name:?} {problem}: change the item's values or out-name"))
    }
}

impl Item {
    /// Returns the name of the item's result: its [`out_name`](ItemLayout::out_name), the relative path of its input
    /// file, or else its number. If the position is hidden, the values replace the number.
    #[must_use]
    pub fn name(&self, index: u64, layout: &ItemLayout) -> Bytes {
        if let Some(word) = &layout.out_name {
            let plain = ItemLayout { input_root: layout.input_root.clone(), ..ItemLayout::default() };
            let name = word.expand_name(index, self, &plain);
            return Bytes::copy_from_slice(name.strip_prefix(b"./").unwrap_or(&name));
        }
        match (layout.input_name(self), layout.relative_path(self)) {
            (Some(name), _) if layout.file_columns.is_empty() => name,
            (_, Some(path)) => path,
            _ if layout.hides_position => self.name_from_values(layout).into(),
            _ => (index + 1).to_string().into(),
        }
    }

    fn name_from_values(&self, layout: &ItemLayout) -> Vec<u8> {
        let mut name = name_of_values(&self.values);
        let Some(ValueNames { digits, .. }) = layout.value_names else { return name };

        if name.iter().all(u8::is_ascii_digit) {
            let zeros = usize::from(digits).saturating_sub(name.len());
            name.splice(..0, std::iter::repeat_n(b'0', zeros));
        }
        // No other name ends like this, because a value with an `@` gets a long hash.
        if self.repetition() > 0 {
            name.extend(format!("@{}", self.repetition() + 1).bytes());
        }
        name
    }
}

/// Joins values with `_`. A hash is added if that loses information, so that different values get different names.
fn name_of_values(values: &[Bytes]) -> Vec<u8> {
    let joined = if values.is_empty() { b"1".to_vec() } else { values.join(&b'_') };
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._+-".contains(byte);
    let is_ambiguous = values.len() > 1 && values.iter().any(|value| value.contains(&b'_'));
    let fits = (1..=PLAIN_NAME_BYTES_MAX).contains(&joined.len()) && !joined.starts_with(b".");
    if fits && !is_ambiguous && joined.iter().all(is_plain) {
        return joined;
    }
    // Without dots, `{out.}` keeps the hash. No value contains a zero byte.
    let start = joined.iter().take(40).map(|byte| if byte.is_ascii_alphanumeric() { *byte } else { b'_' });
    start.chain(format!("@{:.16}", blake3::hash(&values.join(&0)).to_hex().as_str()).into_bytes()).collect()
}
