//! Derives the values and the file names of a batch's items from its form, and checks that output names are unique.

use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::{Items, Joined, ReadsTick, Spec, TICK_VARIABLE, Temporary};
use phalanx_jobs::items::{Command, Feed, ItemLayout, Piece, Transform, ValueNames, Word};

use super::error::FormError;
use super::keys::BatchForm;
use super::placeholders::{Values, parse_word};

/// The number of items of a range that are checked. Its numbers are distinct, so a bad template shows early.
const RANGE_SAMPLE: u64 = 1_000;

impl BatchForm {
    /// Returns the number and the names of the values that this step gets from the step `upstream`, if it has one.
    #[must_use]
    pub fn fed_values(&self, upstream: Option<&Spec>) -> Option<(usize, Vec<String>)> {
        self.each.as_ref().map(|_| match (self.feed(), upstream) {
            (Feed::Item, Some(spec)) => (spec.values.unwrap_or(1), spec.columns.clone()),
            (Feed::Line, _) => (self.columns.len().max(1), Vec::new()),
            _ => (1, Vec::new()),
        })
    }

    /// Describes items with `count` values. `has_local_files` says whether the client sends a file with each.
    #[must_use]
    pub fn values<'a>(&'a self, count: usize, columns: &'a [String], has_local_files: bool) -> Values<'a> {
        let gets_files = self.each.is_some() && self.feed() != Feed::Line && self.pool.is_none();
        let (has_files, takes_whole_items) = (has_local_files || gets_files, self.feed() == Feed::Item);
        Values { count, columns, has_files, is_open: self.open, takes_whole_items, params: &self.params }
    }

    pub(super) fn feed(&self) -> Feed {
        match (&self.each_item, &self.each_line) {
            (Some(_), _) => Feed::Item,
            _ if !self.join.is_empty() => Feed::Item,
            (_, Some(_)) => Feed::Line,
            _ => Feed::File,
        }
    }

    /// Adds the settings that concern the items' files and environment to `spec`.
    pub(super) fn set_layout(
        &self,
        spec: &mut Spec,
        command: &Command,
        values: Values<'_>,
    ) -> Result<(), FormError> {
        let out_name = self.out_name.as_ref().map(|text| self.parse_name(text, values)).transpose()?;
        let file_columns = self.local.file_columns.iter().map(|name| position(name.trim(), values));
        let file_columns: Vec<u32> = file_columns.collect::<Result<_, _>>()?;
        let is_path =
            |piece: &Piece| matches!(piece, Piece::Value(at, Transform::Whole) if file_columns.contains(at));
        if command.stdout_file.iter().flat_map(|word| &word.0).any(is_path) {
            let problem =
                "a file column stands for a path on the worker: write {COLUMN/} for the file's name";
            return Err(FormError::new("stdout", problem));
        }
        let layout = ItemLayout { out_name, file_columns, feed: self.feed(), ..ItemLayout::default() };
        spec.set_layout(layout).map_err(|error| FormError::new("out-name", error))?;
        if let [first, others @ ..] = &self.join[..] {
            if command.pieces().any(|piece| *piece == Piece::In) {
                let problem = format!(
                    "a joined item has no {{in}}: its files are in directories such as {{indir}}/{first}"
                );
                return Err(FormError::new("join", problem));
            }
            spec.fields.set(&Joined(others.to_vec())).map_err(|error| FormError::new("join", error))?;
        }
        if self.temporary {
            spec.fields.set(&Temporary).map_err(|error| FormError::new("temporary", error))?;
        }
        if command.mentions(TICK_VARIABLE) && !command.environment.contains_key(TICK_VARIABLE) {
            spec.fields.set(&ReadsTick).map_err(|error| FormError::new("command", error))?;
        }
        Ok(())
    }

    fn parse_name(&self, text: &str, values: Values<'_>) -> Result<Word, FormError> {
        let word = parse_word(text.as_bytes(), values).map_err(|error| FormError::new("out-name", error))?;
        let is_constant = word.0.iter().all(|piece| matches!(piece, Piece::Text(_)));
        let has_path =
            !word.0.iter().all(|it| matches!(it, Piece::Text(_) | Piece::Value(..) | Piece::Number));
        if has_path || is_constant && values.count > 0 && (self.open || self.each.is_some()) {
            let problem =
                "use a relative name that differs between items, such as '{sample}.bam' or '{/.}.png'";
            return Err(FormError::new("out-name", problem));
        }
        Ok(word)
    }
}

/// Returns the position, counted from 0, of the column with this name or number.
fn position(name: &str, Values { count, columns, .. }: Values<'_>) -> Result<u32, FormError> {
    let number = name.parse::<usize>().ok().filter(|number| (1..=count).contains(number));
    let position = number.map(|it| it - 1).or_else(|| columns.iter().position(|column| column == name));
    let problem = || match columns {
        [] => {
            format!("{name:?} is not a column: the values have no names, so use a number from 1 to {count}")
        }
        _ => format!("{name:?} is not a column: the columns are {columns:?}"),
    };
    position.map(|at| at as u32).ok_or_else(|| FormError::new("file-columns", problem()))
}

/// Returns the position of the step whose values name the outputs of `specs[at]`, unless numbers or input files do.
/// The steps must have no cycle.
#[must_use]
pub(crate) fn naming_step(specs: &[&Spec], mut at: usize) -> Option<usize> {
    let layout = specs[at].layout();
    let has_out = specs[at].command()?.pieces().any(|piece| matches!(piece, Piece::Out(_)));
    if layout.out_name.is_none() && !(layout.hides_position && has_out && layout.feed == Feed::File) {
        return None;
    }
    while specs[at].layout().feed == Feed::Item {
        let name = specs[at].step.as_ref()?.each.as_ref()?;
        at = specs.iter().position(|spec| spec.step.as_ref().is_some_and(|step| step.name == *name))?;
    }
    Some(at)
}

/// Checks the output names that `spec` gives these items, the first of which gets the index `first`. `label` names an
/// item by its position among them.
///
/// # Errors
/// Fails if a name is invalid, or if two items would write the same path.
pub(crate) fn check_names(
    spec: &Spec,
    first: u64,
    pages: &[Items],
    label: impl Fn(u64) -> String,
) -> Result<(), FormError> {
    let step = spec.step.as_ref().map_or("", |step| &step.name);
    let (key, remedy) = match spec.layout().out_name {
        Some(_) => ("out-name", "use a name with a value that differs, or with {#}"),
        None if spec.has::<ValueNames>() => ("", "keep the extension with {out}, or set out-name"),
        None => (
            "cache",
            "cached outputs are named after their values, so remove one item, or add --out-name '{#}'",
        ),
    };
    let refuse = |problem| FormError::new(key, problem).in_step(step);
    let collision = |one, other, path: &[u8]| {
        let (one, other, path) = (label(one), label(other), String::from_utf8_lossy(path));
        refuse(format!("{one} and {other} would both write {path:?}: {remedy}"))
    };
    let (layout, words, mut owners) = (spec.layout(), output_words(spec), SortedMap::new());
    let items = pages.iter().flat_map(|page| {
        let count = if let Items::Range { .. } = page { RANGE_SAMPLE } else { page.count() };
        (0..count).map_while(|offset| page.get(offset))
    });
    for (index, item) in (0..).zip(items) {
        layout
            .check_name(first.saturating_add(index), &item)
            .map_err(|problem| refuse(format!("{}: {problem}", label(index))))?;
        for word in &words {
            let path = word.expand(first.saturating_add(index), &item, &layout, b"").split_off("/out/".len());
            if let Some(owner) = owners.insert(path.clone(), index).filter(|owner| *owner != index) {
                return Err(collision(owner, index, &path));
            }
        }
    }
    for (path, index) in &owners {
        for parent in (0..path.len()).filter(|at| path[*at] == b'/').map(|at| &path[..at]) {
            if let Some(owner) = owners.get(parent).filter(|owner| *owner != index) {
                return Err(collision(*owner, *index, parent));
            }
        }
    }
    Ok(())
}

/// Returns each use of `{out}` with its suffix, or else a plain `{out}`, which names the standard output.
fn output_words(spec: &Spec) -> Vec<Word> {
    let command = spec.command().unwrap_or_default();
    let words = command.words.iter().chain(command.environment.values()).filter_map(|Word(pieces)| {
        Some(Word(pieces[pieces.iter().position(|piece| matches!(piece, Piece::Out(_)))?..].to_vec()))
    });
    let words: Vec<Word> = words.collect();
    if words.is_empty() { vec![Word(vec![Piece::Out(Transform::Whole)])] } else { words }
}
