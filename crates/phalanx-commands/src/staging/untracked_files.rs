//! Finds files that a cached command reads by their absolute paths, so that its cache key does not cover them.

use phalanx_batch::BatchError;
use phalanx_batch::internal::{CacheSalt, Spec};
use phalanx_jobs::items::{Piece, Word};

use super::source::Source;
use super::uploads::as_path;

/// The number of items whose values are checked for the paths of files.
const CHECKED_ITEMS: u64 = 100;

/// The programs whose first operand is an expression, which often begins with a slash.
const TEXT_FILTERS: [&str; 4] = ["awk", "gawk", "grep", "sed"];

/// Returns a warning if a batch is cached without a salt, and one of `words` or a value of the first items is a file's
/// absolute path. Without `has_access` to the client's files, the text alone decides.
pub(super) async fn warning(
    spec: &Spec,
    words: &[Word],
    source: &mut Source,
    has_access: bool,
) -> Result<Option<String>, BatchError> {
    let is_unsalted = spec.fields.get() == Ok(Some(CacheSalt::new("")));
    if !is_unsalted || spec.command().is_none_or(|command| command.image.is_some()) {
        return Ok(None);
    }

    // An addition may have the batch's columns in another order.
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
    let Some(text) = arguments.chain(values).find(|text| may_be_file(text, has_access)) else {
        return Ok(None);
    };

    let remedy = match has_access {
        true => {
            "send the file with --each, --file-columns, --upload or --share, or name its version with --cache=SALT"
        }
        false => "set `cache` to a string that names its version",
    };
    Ok(Some(format!("the cache does not notice changes of {}: {remedy}", as_path(text).display())))
}

/// Returns the text of a word, or nothing if it has a placeholder.
fn literal(word: &Word) -> &[u8] {
    if let [Piece::Text(text)] = &word.0[..] { text } else { &[] }
}

/// Returns whether an argument is a shell's code, or the expression of a text filter.
fn is_code(words: &[&[u8]], at: usize) -> bool {
    if words[at - 1] == b"-c" && words[at].iter().any(u8::is_ascii_whitespace) {
        return true;
    }

    // The option `-f` takes a file with the expression.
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
