//! Parses the convenient forms of configuration values: lists in one environment variable, and paths that
//! begin with the home directory.

use std::borrow::Cow;
use std::path::Path;

use phalanx::{Address, NodeId};

/// Splits a list in an environment variable at whitespace and commas. `kind` is the key's value placeholder,
/// such as `PATH`.
pub(super) fn list(kind: &str, text: &str) -> Vec<String> {
    let tokens = text.split_whitespace().flat_map(|token| split_values(kind, token));
    tokens.filter(|token| !token.is_empty()).map(str::to_owned).collect()
}

/// Splits a token at commas. If values of this `kind` can contain commas, splits only before text that looks
/// like the start of another value.
fn split_values<'a>(kind: &str, token: &'a str) -> Vec<&'a str> {
    let mut values = Vec::new();
    let mut start = 0;
    for (at, _) in token.match_indices(',') {
        let next = &token[at + 1..];
        if next.is_empty() || starts_value(kind, next) {
            values.push(&token[start..at]);
            start = at + 1;
        }
    }
    values.push(&token[start..]);
    values
}

fn starts_value(kind: &str, text: &str) -> bool {
    let is_path = |text: &str| text.starts_with(['/', '~', '$']);
    match kind {
        // One discovery address can list several hosts, separated by commas.
        "ADDRESS" => {
            text.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case(Address::SCHEME))
        }
        "PATH" => is_path(text),
        "NAME=PATH" => {
            text.split_once('=').is_some_and(|(name, path)| NodeId::new(name).is_ok() && is_path(path))
        }
        _ => true,
    }
}

/// Normalizes one value before it is parsed: trims whitespace, and expands the home directory in paths.
///
/// # Errors
/// Returns a message that explains what to write instead.
pub(super) fn normalize<'a>(kind: &str, text: &'a str, home: Option<&Path>) -> Result<Cow<'a, str>, String> {
    match kind {
        "PATH" => path(text, home),
        "NAME=PATH" => match text.split_once('=') {
            Some((name, directory)) => Ok(format!("{}={}", name.trim(), path(directory, home)?).into()),
            None => Ok(text.into()),
        },
        _ => Ok(text.trim().into()),
    }
}

/// Expands a leading `~` or `$HOME` in a path. Other shell expansions are rejected, because no shell reads
/// the configuration and a directory with such a literal name is never intended.
fn path<'a>(text: &'a str, home: Option<&Path>) -> Result<Cow<'a, str>, String> {
    let start = text.trim_start();
    let text = if start.starts_with(['/', '~', '$']) { start } else { text };
    for prefix in ["~", "$HOME", "${HOME}"] {
        if let Some(rest) = text.strip_prefix(prefix)
            && (rest.is_empty() || rest.starts_with('/'))
        {
            let home = home.and_then(Path::to_str).filter(|home| home.starts_with('/'));
            let home = home.ok_or("the current user has no home directory: use an absolute path")?;
            return Ok(format!("{}{rest}", home.trim_end_matches('/')).into());
        }
    }
    if text.starts_with('~') && text.contains('/') {
        return Err(
            "~ expands only to the home directory of the agent's user: use an absolute path".to_owned()
        );
    }
    if text.starts_with('$') || text.contains("${") {
        return Err("only a leading $HOME is expanded in paths: use an absolute path".to_owned());
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_split_at_whitespace_and_commas() {
        for (kind, text, expected) in [
            ("PROGRAM", "sh,cat ls, id", &["sh", "cat", "ls", "id"][..]),
            ("HOST:PORT", "a:1,b:2,", &["a:1", "b:2"]),
            ("ADDRESS", "phalanx://a:1,b:2 c:3", &["phalanx://a:1,b:2", "c:3"]),
            (
                "ADDRESS",
                "phalanx://a:1,phalanx://b:2, phalanx://;discover=multicast",
                &["phalanx://a:1", "phalanx://b:2", "phalanx://;discover=multicast"],
            ),
            ("PATH", "/srv/a,/srv/b,c", &["/srv/a", "/srv/b,c"]),
            ("NAME=PATH", "a=/srv/a,b=/srv/b,c=d", &["a=/srv/a", "b=/srv/b,c=d"]),
        ] {
            assert_eq!(list(kind, text), expected, "{text}");
        }
    }

    #[test]
    fn home_is_expanded_and_other_shell_syntax_is_rejected() {
        let read =
            |kind: &str, text: &str| normalize(kind, text, Some(Path::new("/srv/of-a"))).map(Cow::into_owned);
        for (text, expected) in [
            ("~", "/srv/of-a"),
            ("~/x", "/srv/of-a/x"),
            ("$HOME/x", "/srv/of-a/x"),
            ("${HOME}/x", "/srv/of-a/x"),
            (" /srv/x", "/srv/x"),
            ("data~", "data~"),
            ("/srv/a$b ", "/srv/a$b "),
        ] {
            assert_eq!(read("PATH", text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(read("NAME=PATH", "box=~/x").as_deref(), Ok("box=/srv/of-a/x"));
        assert_eq!(read("NUMBER", " 7 ").as_deref(), Ok("7"));
        for text in ["~other/x", "$DATA/x", "/srv/${NAME}/x"] {
            assert!(read("PATH", text).unwrap_err().contains("use an absolute path"), "{text}");
        }
        assert!(normalize("PATH", "~/x", None).unwrap_err().contains("no home directory"));
    }
}
