//! Finds the files that a cached command reads by absolute path. The cache key does not include the content of such
//! *untracked* files, so a change to one goes unnoticed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use phalanx_batch::BatchError;
use phalanx_batch::internal::{CacheSalt, Items, Spec};
use phalanx_jobs::items::{Item, Piece, Word};

use super::part::Part;
use super::source::Source;
use super::uploads::as_path;
use crate::form::{BatchForm, LocalFiles};
use crate::text::abridged_list;

/// The number of items whose values are checked for the paths of files.
const CHECKED_ITEMS: u64 = 100;

/// The programs whose first operand is an expression, which often begins with a slash.
const TEXT_FILTERS: [&str; 4] = ["awk", "gawk", "grep", "sed"];

/// The directories of devices and installed programs. Cache keys never include their content, and they are not reported.
const SYSTEM_DIRECTORIES: [&str; 7] = ["/bin", "/dev", "/proc", "/sbin", "/sys", "/usr/bin", "/usr/sbin"];

/// The characters that separate a path from the rest of an argument or a script.
const SEPARATORS: &str = " \t\n=,:;<>|&([`@";

/// The declarations in a batch's definition about the paths that its items use.
pub(super) struct Declarations {
    /// The paths whose content is part of the cache keys, and those that the user has declared as `untracked`.
    paths: Vec<PathBuf>,
    /// Whether the user tracks the files outside `paths` by changing the salt. That is assumed only without an edition.
    has_version: bool,
    has_edition: bool,
    /// Whether this process can access the file system of the user who submits the batch.
    has_access: bool,
}

impl Declarations {
    pub(super) fn of(form: &BatchForm, directory: &Path, has_access: bool) -> Self {
        let LocalFiles { depends, upload, share, .. } = &form.local;
        let lists = [&form.untracked, depends, upload, share];
        let mut paths = Vec::from_iter(lists.into_iter().flatten().map(|path| directory.join(path)));
        if has_access {
            paths.extend(Vec::from_iter(paths.iter().flat_map(|path| path.canonicalize())));
        }
        Self {
            paths,
            has_edition: form.has_edition(),
            has_version: !form.has_edition() && form.cache_salt() != Some(CacheSalt::new("")),
            has_access,
        }
    }

    pub(super) fn of_addition(queue: &Spec, has_access: bool) -> Self {
        Self {
            paths: Vec::new(),
            has_edition: false,
            has_version: queue.fields.get() != Ok(Some(CacheSalt::new(""))),
            has_access,
        }
    }

    fn cover(&self, path: &Path) -> bool {
        let is_below = |path: &Path| self.paths.iter().any(|declared| path.starts_with(declared));
        is_below(path) || (self.has_access && path.canonicalize().is_ok_and(|real| is_below(&real)))
    }

    /// Returns the absolute paths in `text` that exist on this machine, and are not declared.
    pub(super) fn untracked_in<'a>(&'a self, text: &'a str) -> impl Iterator<Item = String> + 'a {
        let existing = path_candidates(text)
            .filter_map(|spellings| spellings.into_iter().find(|it| Path::new(it).exists()));
        let is_untracked = |path: &&str| {
            let path = Path::new(path);
            path.file_name().is_some()
                && !SYSTEM_DIRECTORIES.iter().any(|it| path.starts_with(it))
                && !self.cover(path)
        };
        existing.filter(is_untracked).map(str::to_owned)
    }

    /// Checks items that are added after the batch has started, and returns a warning if their values have untracked paths.
    pub(super) fn check_items(&self, items: &[Item]) -> Option<String> {
        let values = items.iter().flat_map(|item| &item.values);
        let mut paths = BTreeSet::new();
        for value in
            values.filter(|value| self.has_edition || (!self.has_version && may_be_file(value, true)))
        {
            paths.extend(self.untracked_in(&String::from_utf8_lossy(value)));
        }
        (!paths.is_empty()).then(|| describe(&paths))
    }

    /// Returns the untracked paths in the arguments, the script, the parameters and the items of a batch or step. Unless
    /// `reads_all` is set, only the first page of items is checked.
    pub(super) async fn untracked_of(
        &self,
        part: &mut Part,
        form: &BatchForm,
        reads_all: bool,
    ) -> Result<BTreeSet<String>, BatchError> {
        let mut paths = BTreeSet::new();
        for Word(pieces) in &part.command.words {
            // Replace each placeholder with a shell variable, so that a slash after it is not taken for an absolute path.
            let texts = pieces.iter().map(|it| if let Piece::Text(text) = it { &text[..] } else { b"$_" });
            paths.extend(self.untracked_in(&String::from_utf8_lossy(&Vec::from_iter(texts).concat())));
        }
        for value in form.params.values().filter(|value| part.command.mentions(value)) {
            paths.extend(self.untracked_in(value));
        }

        let sent = part.spec.layout().file_columns;
        let pages = match reads_all {
            true => part.source.read_ahead().await?,
            false => Vec::from_iter(part.source.pages.peek().await?.cloned()),
        };
        for page in &pages {
            let Items::List(items) = page else { continue };
            let values = items.iter().flat_map(|item| (0..).zip(&item.values));
            for (_, value) in values.filter(|(position, _)| !sent.contains(position)) {
                paths.extend(self.untracked_in(&String::from_utf8_lossy(value)));
            }
        }
        Ok(paths)
    }
}

pub(super) fn describe(paths: &BTreeSet<String>) -> String {
    format!(
        "the cache does not notice changes of {}: track a path with --depends, or accept that with --untracked",
        abridged_list(&Vec::from_iter(paths))
    )
}

/// Finds the absolute paths in an argument or a script. Where a path ends is unknown, so each has two candidates: the text
/// up to the next quote, and the text up to the next separator. For a glob pattern, only its directory is returned.
fn path_candidates(text: &str) -> impl Iterator<Item = [&str; 2]> {
    let is_quote = |letter| letter == '"' || letter == '\'';
    let is_separator = |letter| SEPARATORS.contains(letter);

    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let slashes = lines.flat_map(|line| line.match_indices('/').map(|(at, _)| line.split_at(at)));
    slashes.filter_map(move |(before, rest)| {
        let prefix = before.rsplit(is_separator).next()?.trim_matches(is_quote);
        let is_option =
            prefix.strip_prefix('-').is_some_and(|it| it.chars().all(|letter| letter.is_ascii_alphabetic()));
        let is_url = rest.starts_with("//") && !rest.starts_with("///");
        if !(prefix.is_empty() || is_option) || is_url {
            return None;
        }

        let quoted = rest.split(is_quote).next()?;
        let word = quoted.split(|letter| is_separator(letter) || ")]}".contains(letter)).next()?;
        Some([quoted, word].map(|path| match path.find(['*', '?', '$', '{']) {
            Some(variable) => &path[..path[..variable].rfind('/').unwrap_or(0)],
            None => path,
        }))
    })
}

/// Returns a warning if a cached batch without a salt refers to an undeclared file by absolute path.
///
/// The arguments in `words` and the values of the first `CHECKED_ITEMS` items are checked. If this process cannot access the
/// client's files, any text that looks like the absolute path of a file counts.
pub(super) async fn warning(
    spec: &Spec,
    words: &[Word],
    source: &mut Source,
    declarations: &Declarations,
) -> Result<Option<String>, BatchError> {
    let has_access = declarations.has_access;
    if !spec.is_cached()
        || declarations.has_version
        || spec.command().is_none_or(|command| command.image.is_some())
    {
        return Ok(None);
    }

    // Items that are added to an existing batch may have its columns in a different order.
    let position = |at: u32| {
        let name = spec.columns.get(at as usize);
        source.columns.iter().position(|column| Some(column) == name).unwrap_or(at as usize)
    };
    let sent = Vec::from_iter(spec.layout().file_columns.into_iter().map(position));

    let first = source.pages.peek().await?;
    let items = Vec::from_iter((0..CHECKED_ITEMS).map_while(|at| first?.get(at)));
    let values = items.iter().flat_map(|item| item.values.iter().enumerate());
    let values = values.filter(|(at, _)| !sent.contains(at)).map(|(_, value)| &value[..]);

    let words = Vec::from_iter(words.iter().map(literal));
    let arguments = (1..words.len()).filter(|at| has_access || !is_code(&words, *at)).map(|at| words[at]);
    let Some(text) = arguments
        .chain(values)
        .find(|text| may_be_file(text, has_access) && !declarations.cover(as_path(text)))
    else {
        return Ok(None);
    };

    let remedy = match has_access {
        true => {
            "send the file with --each, --file-columns, --upload or --share, track it with --depends, or name its \
             version with --cache=SALT"
        }
        false => "set `cache` to a string that names its version, and list the path in `untracked`",
    };
    Ok(Some(format!("the cache does not notice changes of {}: {remedy}", as_path(text).display())))
}

/// Returns the text of a word, or an empty slice if the word has a placeholder.
fn literal(word: &Word) -> &[u8] {
    if let [Piece::Text(text)] = &word.0[..] { text } else { &[] }
}

/// Returns whether the argument `words[at]` is a script after `-c`, or the expression of one of the `TEXT_FILTERS`.
fn is_code(words: &[&[u8]], at: usize) -> bool {
    if words[at - 1] == b"-c" && words[at].iter().any(u8::is_ascii_whitespace) {
        return true;
    }

    // With the option `-f`, the expression is read from a file, so the first operand is a real path.
    let is_first_operand = words[1..at].iter().all(|word| word.starts_with(b"-") && !word.contains(&b'f'));
    is_first_operand && TEXT_FILTERS.iter().any(|name| as_path(words[0]).ends_with(name))
}

fn may_be_file(text: &[u8], has_access: bool) -> bool {
    let path = as_path(text);
    if !path.is_absolute() || path.starts_with("/dev") {
        return false;
    }
    if has_access {
        return path.is_file();
    }

    let is_pattern = text.starts_with(b"//") || text.iter().any(|byte| b"^$*{|\\;\n".contains(byte));
    !is_pattern && !text.ends_with(b"/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_options_and_scripts_but_not_after_variables() {
        for (text, expected) in [
            ("if=/a/b", "/a/b"),
            ("gcc -I/a -Wl,-rpath,/b", "/a /b"),
            ("cat '/a/b' </c; ls /d/*.txt /e/x$y ${Z:-/f}", "/a/b /c /d /e /f"),
            ("python -c 'open(\"/a\")'", "/a"),
            ("cat \"$inputs\"/tmp/* $_/etc ${x}/etc $(pwd)/etc a/etc https://etc/a\n# /etc", ""),
        ] {
            assert_eq!(Vec::from_iter(path_candidates(text).map(|[_, word]| word)).join(" "), expected);
        }
    }
}
