//! Parses hand-written TOML files. An error has its line number, and a hint if an editor has substituted
//! characters.

use phalanx_base::sorted::SharedSort;
use toml::de::DeTable;

use super::json_file::{is_json, json_table, key_line, keys};

/// The number of a file's errors that are reported. A file with more is of another kind.
const ERRORS_MAX: usize = 100;

/// Parses a job file or batch file, which is TOML or JSON. An error is a line number and a message.
pub fn file_table(text: &str) -> Result<toml::Table, (usize, String)> {
    if is_json(text) { json_table(text) } else { toml_table(text) }
}

/// Parses TOML text into a table.
///
/// # Errors
/// Returns the line number and a message. The `toml` crate's own message is not used, because it quotes the
/// line, which may contain a secret by mistake.
pub fn toml_table(text: &str) -> Result<toml::Table, (usize, String)> {
    toml::from_str(text).map_err(|error| {
        let before = error.span().map_or(0, |span| text[..span.start].matches('\n').count());
        let line = text.lines().nth(before).unwrap_or_default();
        let message = match syntax_hint(line) {
            Some(hint) => format!("{}: {hint}", error.message()),
            None => error.message().to_owned(),
        };
        (before + 1, message)
    })
}

/// Formats errors of the form `table.key: message` as lines that begin with `source:LINE:`, in the order of
/// the file. A missing key gets the line of its table. An error without a line comes last.
pub fn locate_errors(source: &str, text: &str, errors: &[String]) -> String {
    let document = DeTable::parse(text).ok();
    let json_keys = is_json(text).then(|| keys(text));
    let line_of = |error: &str| {
        if let Some(keys) = &json_keys {
            return key_line(keys, None, error);
        }
        let offset = key_offset(document.as_ref()?.get_ref(), error)?;
        Some(text.get(..offset)?.matches('\n').count() + 1)
    };
    let mut located: Vec<_> = errors.iter().take(ERRORS_MAX).map(|error| (line_of(error), error)).collect();
    located.shared_sort_by_key(|(line, _)| line.unwrap_or(usize::MAX));
    let lines = located.into_iter().map(|(line, error)| match line {
        Some(line) => format!("{source}:{line}: {error}"),
        None => format!("{source}: {error}"),
    });
    let more = errors.len().checked_sub(ERRORS_MAX).filter(|more| *more > 0);
    let lines = lines.chain(more.map(|more| format!("{source}: and {more} more")));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the offset of the innermost key of `table` that `error` begins with.
fn key_offset(table: &DeTable<'_>, error: &str) -> Option<usize> {
    let offsets = table.iter().filter_map(|(key, value)| {
        let rest = error.strip_prefix(&**key.get_ref())?;
        if rest.starts_with(": ") {
            return Some(key.span().start);
        }
        let (inner, rest) = (value.get_ref().as_table()?, rest.strip_prefix('.')?);
        key_offset(inner, rest).or(Some(key.span().start))
    });
    offsets.min()
}

/// Returns the name of the other format that a line is written in, if it is recognizable.
fn other_format(line: &str) -> Option<&'static str> {
    let line = line.trim();
    let is_key =
        |key: &str| !key.is_empty() && key.chars().all(|c| c.is_alphanumeric() || "_-.\"'".contains(c));
    let is_mapping = line.split_once(':').is_some_and(|(key, _)| is_key(key.trim_end()));
    if is_mapping || ["---", "- ", "%YAML"].iter().any(|start| line.starts_with(start)) {
        return Some("YAML");
    }
    let block = line.strip_suffix('{').map(str::split_whitespace);
    block.is_some_and(|words| words.clone().count() > 0 && words.into_iter().all(is_key)).then_some("HCL")
}

/// Returns a hint if a line is in another format, or contains typographic characters, a Markdown fence, or a
/// capitalized boolean.
fn syntax_hint(line: &str) -> Option<String> {
    if let Some(format) = other_format(line) {
        return Some(format!("this looks like {format}, but the format is TOML: write key = \"value\""));
    }
    if ["//", "/*", "{"].iter().any(|start| line.trim_start().starts_with(start)) {
        return Some("a comment in TOML starts with #, and JSON has no comments".to_owned());
    }
    if line.trim_start().starts_with("```") {
        return Some("remove the Markdown code fences (```)".to_owned());
    }
    let value =
        line.split_once('=').map_or("", |(_, value)| value.split('#').next().unwrap_or_default().trim());
    if ["true", "false"].iter().any(|literal| value.eq_ignore_ascii_case(literal)) {
        return Some(format!("write {} in lower case", value.to_ascii_lowercase()));
    }
    let replacement = |character: char| match character {
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(character) - 0xfee0),
        '“' | '”' | '„' | '‟' | '«' | '»' => Some('"'),
        '‘' | '’' | '‚' => Some('\''),
        _ if character.is_whitespace() && !character.is_ascii() => Some(' '),
        _ => None,
    };
    let (found, replacement) =
        line.chars().find_map(|character| Some((character, replacement(character)?)))?;
    let found = if found.is_whitespace() { "a non-ASCII space".to_owned() } else { format!("{found}") };
    let replacement = if replacement == ' ' { "a plain space".to_owned() } else { format!("{replacement}") };
    Some(format!("the line contains {found}: use {replacement} instead"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    #[test]
    fn errors_get_the_line_of_their_key() {
        let text = "count = 1\ncounts = 2\n\n[process]\nenv = { 'A.B' = [] }\n[restart.x]\ny = 1\n";
        let errors = ["name: a", "restart.x.y: b", "process.env.A.B: c", "process.program: d", "counts: e"];
        assert_eq!(
            locate_errors("f", text, &errors.map(str::to_owned)),
            "f:2: counts: e\nf:4: process.program: d\nf:5: process.env.A.B: c\nf:7: restart.x.y: b\nf: name: a"
        );
    }

    #[test]
    fn json_is_read_like_toml_and_its_errors_have_lines() {
        let text =
            "{\"a\": null, \"l\": [{\"b\": 1}],\n\"t\": {\"s\": \"\\\":{\",\n\"b\": 0.5},\n\"b\": true}";
        let toml = "l = [{b = 1}]\nb = true\n[t]\ns = '\":{'\nb = 0.5";
        assert_eq!(file_table(text), file_table(toml));
        let errors = ["b: x", "t.b: y", "t.c: z"].map(str::to_owned);
        assert_eq!(locate_errors("f", text, &errors), "f:2: t.c: z\nf:3: t.b: y\nf:4: b: x");
        assert_eq!(file_table("{\"a\": 1,\n\"a\": 2}"), Err((2, "a: duplicate key".to_owned())));
        assert_eq!(file_table("{\"a\": 1,\n}").unwrap_err().0, 2);
    }

    #[test]
    fn substituted_characters_get_a_hint() {
        for (text, line, expected) in [
            ("```toml\na = 1\n```\n", 1, "Markdown"),
            ("a = 1\nb\u{a0}= \"x\"\n", 2, "a non-ASCII space: use a plain space"),
            ("# web\nname: web\n", 2, "looks like YAML, but the format is TOML"),
            ("---\nname: web\n", 1, "looks like YAML"),
            ("job \"web\" {\n}\n", 1, "looks like HCL"),
            ("a = “x”\n", 1, "contains “: use \""),
            ("a ＝ 1\n", 1, "contains ＝: use ="),
            ("a = True # yes\n", 1, "write true in lower case"),
        ] {
            let (at, message) = toml_table(text).unwrap_err();
            assert!(at == line && message.contains(expected), "{text}: {at}: {message}");
        }
        assert!(toml_table("a = “x").unwrap_err().1.len() < 120);
        assert_eq!(
            toml_table("a = \"“ \u{a0}”\"").unwrap()["a"].as_str(),
            Some("“ \u{a0}”"),
            "a string may contain these characters"
        );
    }
}
