//! Finds files that a cached command reads by their absolute paths, so that its cache key does not cover them.

use std::path::Path;

use phalanx_batch::BatchError;
use phalanx_batch::internal::CacheSalt;
use phalanx_jobs::items::{Piece, Word};

use super::part::Part;
use super::uploads::as_path;

/// The number of items whose values are checked for the paths of files.
const CHECKED_ITEMS: u64 = 100;

/// Returns a warning if an argument of a cached batch without a salt, or a value of its first items, is a file's absolute
/// path. Without `has_access` to the client's files, any absolute path may be a file.
pub(super) async fn warning(part: &mut Part, has_access: bool) -> Result<Option<String>, BatchError> {
    let Part { spec, command, source, .. } = part;
    if spec.fields.get() != Ok(Some(CacheSalt::new(""))) || command.image.is_some() {
        return Ok(None);
    }

    let first = source.pages.peek().await?;
    let items = Vec::from_iter((0..CHECKED_ITEMS).map_while(|at| first?.get(at)));
    let sent = spec.layout().file_columns;
    let values = items.iter().flat_map(|item| (0..).zip(&item.values));
    let values = values.filter(|(at, _)| !sent.contains(at)).map(|(_, value)| &value[..]);

    let arguments = command.words.windows(2).filter_map(|pair| {
        let text = literal(&pair[1])?;
        // Shell code may begin with the path of a program.
        let is_code = literal(&pair[0]) == Some(b"-c") && text.iter().any(u8::is_ascii_whitespace);
        (has_access || !is_code).then_some(text)
    });

    let may_be_file = |text: &&[u8]| {
        let path = as_path(text);
        path.is_absolute()
            && !path.starts_with("/dev")
            && if has_access { path.is_file() } else { !text.ends_with(b"/") }
    };
    Ok(arguments.chain(values).find(may_be_file).map(|text| describe(as_path(text), has_access)))
}

fn literal(word: &Word) -> Option<&[u8]> {
    if let [Piece::Text(text)] = &word.0[..] { Some(text) } else { None }
}

fn describe(path: &Path, has_access: bool) -> String {
    let remedy = match has_access {
        true => {
            "send the file with --each, --file-columns, --upload or --share, or name its version with --cache=SALT"
        }
        false => "set `cache` to a string that names its version",
    };
    format!("the cache does not notice changes of {}: {remedy}", path.display())
}
