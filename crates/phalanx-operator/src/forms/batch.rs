//! The parsers of a batch's command and range, which the CLI and the HTTP API share.

use bytes::Bytes;
use phalanx_batch::internal::Items;
use phalanx_jobs::items::{Piece, Transform, Word};

use super::ApiError;

/// The suffix of each transform. A suffix precedes the shorter ones that it ends with.
const TRANSFORMS: [(&str, Transform); 5] = [
    ("//", Transform::Directory),
    ("/.", Transform::Stem),
    ("/", Transform::Name),
    (".", Transform::NoExtension),
    ("", Transform::Whole),
];

/// The meaning of the text between two braces.
enum Placeholder {
    /// All values of the item.
    All(Transform),
    /// The value at this position, counted from 1.
    Position(u64, Transform),
    Other(Piece),
}

/// Returns the placeholder that `text` starts with, and its length with the braces.
fn placeholder(text: &[u8], columns: &[String], values: usize) -> Option<(Placeholder, usize)> {
    let text = text.strip_prefix(b"{")?;
    let end = text.iter().position(|byte| matches!(byte, b'{' | b'}')).filter(|end| text[*end] == b'}')?;
    let name = std::str::from_utf8(&text[..end]).ok()?;
    let resolve = |base: &str, transform| {
        let is_number = base.bytes().all(|byte| byte.is_ascii_digit());
        let number = is_number.then(|| base.parse().unwrap_or(u64::MAX));
        let column = columns.iter().position(|column| column == base).map(|at| at as u64 + 1);
        let in_range = number.filter(|number| (1..=values as u64).contains(number));
        Some(match (base, in_range.or(column).or(number), transform) {
            ("", ..) => Placeholder::All(transform),
            ("#", _, Transform::Whole) => Placeholder::Other(Piece::Number),
            (_, Some(position), _) => Placeholder::Position(position, transform),
            ("in", _, Transform::Whole) => Placeholder::Other(Piece::In),
            ("outdir", _, Transform::Whole) => Placeholder::Other(Piece::OutDirectory),
            ("out", _, Transform::Whole | Transform::NoExtension) => {
                Placeholder::Other(Piece::Out(transform))
            }
            _ => return None,
        })
    };
    // A column's own name may end like a transform, as `No.` does.
    let mut suffixes = TRANSFORMS[4..].iter().chain(&TRANSFORMS[..4]);
    let found = suffixes.find_map(|(suffix, transform)| resolve(name.strip_suffix(suffix)?, *transform))?;
    Some((found, end + 2))
}

/// Parses one argument of a command whose items have `values` values, which `columns` may name.
///
/// Braces that are no placeholder stay literal, and so does `${NAME}`. Doubled braces escape a placeholder: `{{}}`
/// is a literal `{}`. A column hides `{in}`, `{out}` or `{outdir}` if it has that name. `{}` joins several values
/// with spaces.
///
/// # Errors
/// Returns a usage error for a position that the items do not have.
pub fn parse_word(text: &[u8], columns: &[String], values: usize) -> Result<Word, ApiError> {
    let (mut pieces, mut literal, mut at) = (Vec::new(), Vec::new(), 0);
    while at < text.len() {
        let rest = &text[at..];
        let is_variable = text[..at].ends_with(b"$") && !rest.starts_with(b"{}");
        let inner = rest.strip_prefix(b"{").and_then(|inner| placeholder(inner, columns, values));
        if let Some((_, length)) = inner.filter(|(_, length)| rest.get(1 + length) == Some(&b'}')) {
            literal.extend_from_slice(&rest[1..=length]);
            at += length + 2;
        } else if let Some((found, length)) = placeholder(rest, columns, values).filter(|_| !is_variable) {
            pieces.extend((!literal.is_empty()).then(|| Piece::Text(std::mem::take(&mut literal).into())));
            pieces.extend(expand(found, values).ok_or_else(|| no_such_value(&rest[..length], values))?);
            at += length;
        } else {
            literal.push(text[at]);
            at += 1;
        }
    }
    pieces.extend((!literal.is_empty()).then(|| Piece::Text(literal.into())));
    Ok(Word(pieces))
}

fn expand(placeholder: Placeholder, values: usize) -> Option<Vec<Piece>> {
    match placeholder {
        Placeholder::All(transform) => {
            let spaced = |at| [Piece::Text(Bytes::from_static(b" ")), Piece::Value(at, transform)];
            (values > 0).then(|| (0..values as u32).flat_map(spaced).skip(1).collect())
        }
        Placeholder::Position(position, transform) => (1..=values as u64)
            .contains(&position)
            .then(|| vec![Piece::Value(position as u32 - 1, transform)]),
        Placeholder::Other(piece) => Some(vec![piece]),
    }
}

fn no_such_value(placeholder: &[u8], values: usize) -> ApiError {
    let placeholder = String::from_utf8_lossy(placeholder);
    ApiError::usage(format!(
        "{placeholder} refers to no value: each item has {values}, and positions count from 1; write \
         {{{placeholder}}} for the literal text"
    ))
}

/// Parses a program and its arguments. A word that is only `{}`, or one of its transforms, becomes one argument
/// for each value. If no placeholder is used, the values are appended, unless the process is pooled.
///
/// # Errors
/// Returns a usage error for an empty command, an invalid word, or a placeholder in a pooled command.
pub fn parse_command(
    words: &[impl AsRef<[u8]>],
    columns: &[String],
    values: usize,
    is_pooled: bool,
) -> Result<Vec<Word>, ApiError> {
    if words.first().is_none_or(|program| program.as_ref().is_empty()) {
        return Err(ApiError::usage("the command is empty: give a program and its arguments"));
    }
    let each = |transform| (0..values as u32).map(move |at| Word(vec![Piece::Value(at, transform)]));
    let mut parsed = Vec::new();
    for word in words.iter().map(AsRef::as_ref) {
        match placeholder(word, columns, values) {
            Some((Placeholder::All(transform), length)) if length == word.len() && values > 0 => {
                parsed.extend(each(transform));
            }
            _ => parsed.push(parse_word(word, columns, values)?),
        }
    }
    let has_placeholder =
        parsed.iter().flat_map(|word| &word.0).any(|piece| !matches!(piece, Piece::Text(_)));
    match (is_pooled, has_placeholder) {
        (true, true) => {
            return Err(ApiError::usage(
                "a pooled process starts once and reads its items from standard input: remove the placeholders \
                 from its command",
            ));
        }
        // `{in}` is the value itself, unless the item is a shipped file.
        (false, false) if values == 1 => parsed.push(Word(vec![Piece::In])),
        (false, false) => parsed.extend(each(Transform::Whole)),
        _ => {}
    }
    Ok(parsed)
}

/// Formats a word for people, with its placeholders.
#[must_use]
pub fn show_word(word: &Word, columns: &[String]) -> String {
    let suffix = |wanted| TRANSFORMS.iter().find(|(_, transform)| *transform == wanted).map_or("", |it| it.0);
    let show = |piece: &Piece| match *piece {
        Piece::Text(ref text) => String::from_utf8_lossy(text).into_owned(),
        Piece::Value(at, transform) => match columns.get(at as usize).filter(|name| !name.is_empty()) {
            Some(name) => format!("{{{name}{}}}", suffix(transform)),
            None => format!("{{{}{}}}", u64::from(at) + 1, suffix(transform)),
        },
        Piece::Number => "{#}".to_owned(),
        Piece::In => "{in}".to_owned(),
        Piece::Out(transform) => format!("{{out{}}}", suffix(transform)),
        Piece::OutDirectory => "{outdir}".to_owned(),
    };
    word.0.iter().map(show).collect()
}

/// Parses an inclusive range: `1..100`, `10..1`, `-5..5`, `001..100` with zero padding, and `0..100..5` or
/// `0..100:5` with a step.
///
/// # Errors
/// Returns a usage error if the range is malformed or empty, or a number exceeds 64 bits.
pub fn parse_range(text: &str) -> Result<Items, ApiError> {
    let invalid = |why: &str| ApiError::usage(format!("invalid range {text:?}: {why}"));
    let malformed =
        || invalid("use whole numbers of at most 64 bits, as in 1..100, or 0..100..5 with a step");
    let number = |digits: &str| digits.parse::<i64>().map(i128::from).map_err(|_| malformed());
    let (from, rest) = text.split_once("..").ok_or_else(malformed)?;
    let rest = rest.strip_prefix('=').unwrap_or(rest);
    let stepped = rest.split_once("..").or_else(|| rest.split_once(':'));
    let (to, step) = stepped.unwrap_or((rest, "1"));
    let (from, to) = (from.trim(), to.trim());
    let (first, last, step) = (number(from)?, number(to)?, number(step.trim())?);
    if step == 0 || step < 0 && first < last {
        return Err(invalid("the step never reaches the last number, so the range is empty"));
    }
    let step = if last < first { -step.abs() } else { step };
    let is_padded = |end: &str| matches!(end.trim_start_matches('-').as_bytes(), [b'0', _, ..]);
    let width = if is_padded(from) || is_padded(to) { from.len().max(to.len()) } else { 0 };
    Ok(Items::Range {
        first: first as i64,
        step: step as i64,
        count: u64::try_from((last - first) / step + 1).map_err(|_| invalid("it has too many items"))?,
        width: u8::try_from(width).map_err(|_| invalid("the padding exceeds 255 digits"))?,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx_jobs::items::Item;

    use super::*;

    fn arguments(command: &[&str], values: &[&'static str], is_pooled: bool) -> Result<String, String> {
        let columns = ["path", "No."].map(String::from);
        let columns = if values.len() == 2 { &columns[..] } else { &[] };
        let words =
            parse_command(command, columns, values.len(), is_pooled).map_err(|error| error.message)?;
        let item = Item { values: values.iter().map(|value| Bytes::from(*value)).collect(), file: None };
        let expand = |word: &Word| String::from_utf8(word.expand(6, &item, b"/d")).unwrap();
        Ok(words.iter().map(expand).collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn placeholders_are_replaced_and_other_braces_are_kept() {
        for (word, expected) in [
            ("{}", "a/b.c|x y"),
            ("{/.}", "b|x y"),
            ("<{}>", "<a/b.c x y>"),
            ("{1.} {1/} {1//} {1/.} {2} {#}", "a/b b.c a b x y 7"),
            ("{path/}{No.}", "b.cx y"),
            ("{in} {out} {out.}.png {outdir}", "a/b.c /d/out/7 /d/out/7.png /d/out"),
            (
                "{print $1} ${HOME} ${1} ${path} {1,3} {other} {{#} }{",
                "{print $1} ${HOME} ${1} ${path} {1,3} {other} {7 }{",
            ),
            (r#"{"n":{2},"o":{{}}}"#, r#"{"n":x y,"o":{}}"#),
            ("a{{3}}{{path}}{{x}}{#}", "a{3}{path}{{x}}7"),
        ] {
            assert_eq!(arguments(&["p", word], &["a/b.c", "x y"], false), Ok(format!("p|{expected}")));
        }
    }

    #[test]
    fn values_are_appended_unless_a_placeholder_or_a_pool_is_used() {
        assert_eq!(arguments(&["p", "{{}}", ""], &["a"], false).unwrap(), "p|{}||a");
        assert_eq!(arguments(&["p"], &["a", "{}"], false).unwrap(), "p|a|{}");
        assert_eq!(arguments(&["p"], &["a"], true).unwrap(), "p");
        assert!(arguments(&["p", "{}"], &["a"], true).unwrap_err().contains("pooled"));
        assert!(arguments(&[], &["a"], false).is_err());
        for word in ["{0}", "a{2}", "{99999999999999999999999}"] {
            assert!(
                arguments(&["p", word], &["a"], false).unwrap_err().contains("}} for the literal"),
                "{word}"
            );
        }
    }

    #[test]
    fn ranges_are_inclusive() {
        for (text, expected) in [
            ("1..3", "1 2 3"),
            (" 5 ..= 5", "5"),
            ("1..-1", "1 0 -1"),
            ("0..10..4", "0 4 8"),
            ("9..1:4", "9 5 1"),
            ("9..1..-4", "9 5 1"),
            ("08..10", "08 09 10"),
            ("9223372036854775806..9223372036854775807", "9223372036854775806 9223372036854775807"),
        ] {
            let items = parse_range(text).unwrap();
            let number = |at| String::from_utf8(items.get(at).unwrap().values[0].to_vec()).unwrap();
            assert_eq!((0..items.count()).map(number).collect::<Vec<_>>().join(" "), expected);
        }
        let everything = format!("{}..{}", i64::MIN, i64::MAX);
        for text in
            ["", "7", "1..", "a..z", "1.5..3", "1..9..0", "1..9..-1", "1..9223372036854775808", &everything]
        {
            assert!(parse_range(text).is_err(), "{text}");
        }
    }
}
