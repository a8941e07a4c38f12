//! The parsers of a batch's command and range, which the CLI and the HTTP API share.

use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx_batch::BatchError;
use phalanx_batch::internal::Items;
use phalanx_jobs::items::{Piece, Transform, Word};

use crate::error::invalid;
use crate::text::likely_meant;

/// The suffix of each transform. A suffix precedes the shorter ones that it ends with.
const TRANSFORMS: [(&str, Transform); 5] = [
    ("//", Transform::Directory),
    ("/.", Transform::Stem),
    ("/", Transform::Name),
    (".", Transform::NoExtension),
    ("", Transform::Whole),
];

/// The size limit of an item's values. The rest of an item's limit is for their encoding.
pub const ITEM_TEXT_BYTES_MAX: usize = 127 << 10;

/// The values of a batch's items, to which placeholders refer.
#[derive(Debug, Clone, Copy)]
pub struct Values<'a> {
    /// The number of values of each item.
    pub count: usize,
    /// Their names, if they have any.
    pub columns: &'a [String],
    /// Whether the first items are files that are sent to the workers.
    pub has_files: bool,
    /// Whether further items can be added.
    pub is_open: bool,
    /// Whether each item has all files of an earlier step's item.
    pub takes_whole_items: bool,
    /// The parameters of the batch.
    pub params: &'a BTreeMap<String, String>,
}

impl Values<'_> {
    /// Returns whether a name that is no column was probably meant as one.
    fn resembles_column(self, name: &str) -> bool {
        let is_plain = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
            && name.chars().all(|letter| letter.is_alphanumeric() || matches!(letter, '_' | '-'));
        let is_awk = matches!(name, "print" | "next" | "nextfile" | "exit" | "getline");
        // The names of other columns have dots, spaces or units, as `model.depth` and `size (mm)` do.
        let is_label = name.starts_with(char::is_alphabetic)
            && name.chars().all(|letter| letter.is_alphanumeric() || "_-. ()[]/%".contains(letter));
        let is_near = |column: &String| {
            name.split('.').next() == column.split('.').next()
                || likely_meant(name, [column.as_str()]).is_some()
        };
        (self.is_open || !self.columns.is_empty()) && is_plain && !is_awk
            || is_label && !is_plain && self.columns.iter().any(is_near)
            || self.columns.iter().any(|column| column.eq_ignore_ascii_case(name))
    }
}

/// The meaning of the text between two braces.
enum Placeholder {
    /// All values of the item.
    All(Transform),
    /// The value at this position, counted from 1.
    Position(u64, Transform),
    Other(Piece),
    UnknownColumn,
    UnknownParameter,
    /// The slot number of GNU parallel.
    Slot,
    /// A name that does not exist, such as one of Snakemake, with the placeholders to use instead.
    Foreign(&'static str),
}

/// Returns the placeholder that `text` starts with, and its length with the braces.
fn placeholder(text: &[u8], values: Values<'_>) -> Option<(Placeholder, usize)> {
    let text = text.strip_prefix(b"{")?;
    let end = text.iter().position(|byte| matches!(byte, b'{' | b'}')).filter(|end| text[*end] == b'}')?;
    let name = std::str::from_utf8(&text[..end]).ok()?;
    if let Some(name) = name.strip_prefix("params.").filter(|_| !values.params.is_empty()) {
        let value = values.params.get(name).map(|value| Piece::Text(value.clone().into()));
        return Some((value.map_or(Placeholder::UnknownParameter, Placeholder::Other), end + 2));
    }
    let resolve = |base: &str, transform| {
        let is_number = base.bytes().all(|byte| byte.is_ascii_digit());
        let number = is_number.then(|| base.parse().unwrap_or(u64::MAX));
        let column = values.columns.iter().position(|column| column == base).map(|at| at as u64 + 1);
        let in_range = number.filter(|number| (1..=values.count as u64).contains(number));
        Some(match (base, in_range.or(column).or(number), transform) {
            ("", ..) => Placeholder::All(transform),
            ("#", _, Transform::Whole) => Placeholder::Other(Piece::Number),
            (_, Some(position), _) => Placeholder::Position(position, transform),
            ("in", _, Transform::Whole) => Placeholder::Other(Piece::In),
            ("indir", _, Transform::Whole) if values.takes_whole_items => {
                Placeholder::Other(Piece::InDirectory)
            }
            ("outdir", _, Transform::Whole) => Placeholder::Other(Piece::OutDirectory),
            ("inputs", _, Transform::Whole) => Placeholder::Other(Piece::Inputs),
            ("out", _, Transform::Whole | Transform::NoExtension) => {
                Placeholder::Other(Piece::Out(transform))
            }
            ("input", _, Transform::Whole) => Placeholder::Foreign("{in}"),
            ("output", _, Transform::Whole) => Placeholder::Foreign("{out}"),
            ("%", _, Transform::Whole) => Placeholder::Slot,
            ("in", ..) => {
                Placeholder::Foreign("{in} for the file, or {.}, {/} or {/.} for parts of its name")
            }
            ("out" | "outdir", ..) => Placeholder::Foreign("{out}, {out.}, or a path such as {outdir}/{/.}"),
            _ => return None,
        })
    };
    // A column's own name may end like a transform, as `No.` does.
    let suffixes = TRANSFORMS[4..].iter().chain(&TRANSFORMS[..4]);
    let mut bases = suffixes.filter_map(|(suffix, transform)| Some((name.strip_suffix(suffix)?, *transform)));
    let found = bases.clone().find_map(|(base, transform)| resolve(base, transform)).or_else(|| {
        bases.any(|(base, _)| values.resembles_column(base)).then_some(Placeholder::UnknownColumn)
    })?;
    Some((found, end + 2))
}

/// Parses one argument of a command.
///
/// Braces that are no placeholder stay literal, and so does `${NAME}`. Doubled braces escape a placeholder: `{{}}`
/// is a literal `{}`. A column hides `{in}`, `{out}` or `{outdir}` if it has that name. `{}` joins several values
/// with spaces.
///
/// # Errors
/// Returns a usage error for a position or a column that the items do not have.
pub fn parse_word(text: &[u8], values: Values<'_>) -> Result<Word, BatchError> {
    let (mut pieces, mut literal, mut at) = (Vec::new(), Vec::new(), 0);
    while at < text.len() {
        let rest = &text[at..];
        let is_variable = text[..at].ends_with(b"$") && !rest.starts_with(b"{}");
        let inner = rest.strip_prefix(b"{").and_then(|inner| placeholder(inner, values));
        if let Some((_, length)) = inner.filter(|(_, length)| rest.get(1 + length) == Some(&b'}')) {
            literal.extend_from_slice(&rest[1..=length]);
            at += length + 2;
        } else if let Some((found, length)) = placeholder(rest, values).filter(|_| !is_variable) {
            pieces.extend((!literal.is_empty()).then(|| Piece::Text(std::mem::take(&mut literal).into())));
            pieces
                .extend(expand(found, values).map_err(|problem| bad_placeholder(&rest[..length], &problem))?);
            at += length;
        } else {
            literal.push(text[at]);
            at += 1;
        }
    }
    pieces.extend((!literal.is_empty()).then(|| Piece::Text(literal.into())));
    Ok(Word(pieces))
}

fn expand(
    placeholder: Placeholder,
    Values { count, columns, is_open, takes_whole_items, params, .. }: Values<'_>,
) -> Result<Vec<Piece>, String> {
    let hint =
        if is_open && columns.is_empty() { "; a queue can name its values with --columns" } else { "" };
    match placeholder {
        Placeholder::All(transform) if count > 0 => {
            let spaced = |at| [Piece::Text(Bytes::from_static(b" ")), Piece::Value(at, transform)];
            Ok((0..count as u32).flat_map(spaced).skip(1).collect())
        }
        Placeholder::Position(position, transform) if (1..=count as u64).contains(&position) => {
            Ok(vec![Piece::Value(position as u32 - 1, transform)])
        }
        Placeholder::Other(Piece::In) if count == 0 && !takes_whole_items => {
            Err("is the file of an item, and there are no items: use `each`, or {inputs} with `after`".into())
        }
        Placeholder::Other(piece) => Ok(vec![piece]),
        Placeholder::Foreign(name) => Err(format!("is not a placeholder: use {name}")),
        Placeholder::All(_) | Placeholder::Position(..) => {
            Err(format!("refers to no value: each item has {count}, and positions count from 1{hint}"))
        }
        Placeholder::UnknownColumn if columns.is_empty() => Err(format!("names no column{hint}")),
        Placeholder::UnknownColumn => Err(format!("names no column: the columns are {columns:?}")),
        Placeholder::UnknownParameter => Err(unknown_parameter(params)),
        Placeholder::Slot => {
            Err("is not supported: use {#} for the item's number, or --gpu for a device".into())
        }
    }
}

pub(crate) fn unknown_parameter(params: &BTreeMap<String, String>) -> String {
    match params.is_empty() {
        true => "names no parameter: the file has no [params]".to_owned(),
        false => format!("names no parameter: the parameters are {:?}", params.keys()),
    }
}

fn bad_placeholder(placeholder: &[u8], problem: &str) -> BatchError {
    let placeholder = String::from_utf8_lossy(placeholder);
    invalid(format!("{placeholder} {problem}; write {{{placeholder}}} for the literal text"))
}

/// Returns the script of a command that starts with `sh -c` or the like.
fn shell_script(words: &[Word]) -> Option<&Word> {
    fn text(word: &Word) -> &[u8] {
        if let [Piece::Text(text)] = &word.0[..] { text } else { b"" }
    }
    let (mut words, mut has_script) = (words.iter(), false);
    let program = text(words.next()?).rsplit(|byte| *byte == b'/').next()?;
    if !matches!(program, b"sh" | b"bash" | b"dash" | b"zsh" | b"ash" | b"ksh") {
        return None;
    }
    loop {
        let word = words.next()?;
        match text(word) {
            [b'-', b'-', ..] => {}
            [b'-' | b'+', flags @ ..] => {
                has_script |= flags.contains(&b'c');
                // As in `-euo pipefail`, this option has an argument.
                if flags.iter().any(|flag| flag.eq_ignore_ascii_case(&b'o')) {
                    words.next();
                }
            }
            _ => return has_script.then_some(word),
        }
    }
}

/// Refuses a command that lets a shell interpret an item's text, also behind a wrapper such as `env` or `nice`.
fn check_shell(words: &[Word]) -> Result<(), BatchError> {
    let scripts = (0..words.len()).filter_map(|at| shell_script(&words[at..]));
    let is_item_text = |piece: &Piece| matches!(piece, Piece::Value(..) | Piece::In | Piece::Out(_));
    // Only a parameter divides literal text.
    if scripts.clone().any(|it| it.0.windows(2).any(|pair| matches!(pair, [Piece::Text(_), Piece::Text(_)])))
    {
        return Err(invalid(
            "a parameter in a shell script would run as code: use `script`, which gets it as a variable",
        ));
    } else if scripts.flat_map(|script| &script.0).any(is_item_text) {
        return Err(invalid(
            "a placeholder in a shell script would run the item's text as code: pass it as an argument, as in \
             sh -c 'echo \"$1\"' sh {}, or write {{}} for literal braces",
        ));
    }
    Ok(())
}

/// Parses a program and its arguments. A word that is only `{}`, or one of its transforms, becomes one argument
/// for each value. If no placeholder is used, the values are appended, unless the process is pooled.
///
/// # Errors
/// Returns a usage error for an empty command, an invalid word, or a placeholder in a pooled command or a shell
/// script.
pub fn parse_command(
    words: &[impl AsRef<[u8]>],
    values: Values<'_>,
    is_pooled: bool,
) -> Result<Vec<Word>, BatchError> {
    if words.first().is_none_or(|program| program.as_ref().is_empty()) {
        return Err(invalid("the command is empty: give a program and its arguments"));
    }
    if let [line] = words
        && line.as_ref().contains(&b' ')
        && line.as_ref().iter().any(|byte| b"|&;<>".contains(byte))
    {
        return Err(invalid(
            "the command is one word with shell operators, but no shell is involved: start one, as in \
             sh -c 'cat \"$1\" | wc' sh {}",
        ));
    }
    let each = |transform| (0..values.count as u32).map(move |at| Word(vec![Piece::Value(at, transform)]));
    let mut parsed = Vec::new();
    for word in words.iter().map(AsRef::as_ref) {
        match placeholder(word, values) {
            Some((Placeholder::All(transform), length)) if length == word.len() && values.count > 0 => {
                parsed.extend(each(transform));
            }
            _ => parsed.push(parse_word(word, values)?),
        }
    }
    let has_placeholder =
        parsed.iter().flat_map(|word| &word.0).any(|piece| !matches!(piece, Piece::Text(_)));
    match (is_pooled, has_placeholder) {
        (true, true) => {
            return Err(invalid(
                "a pooled process starts once and reads its items from standard input: remove the placeholders \
                 from its command",
            ));
        }
        // `{in}` is the value itself, unless the item is a shipped file.
        (false, false)
            if values.takes_whole_items || values.count == 1 && (values.has_files || values.is_open) =>
        {
            parsed.push(Word(vec![Piece::In]));
        }
        (false, false) => parsed.extend(each(Transform::Whole)),
        _ => {}
    }
    check_shell(&parsed)?;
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
        Piece::Inputs => "{inputs}".to_owned(),
        Piece::InDirectory => "{indir}".to_owned(),
    };
    word.0.iter().map(show).collect()
}

/// Refuses an amount of memory without a unit, which means megabytes in Slurm.
///
/// # Errors
/// Returns the message for the user.
pub fn check_memory_unit(amount: &str) -> Result<(), String> {
    match amount.trim().parse::<f64>() {
        Ok(number) if number > 0.0 => Err(format!("memory needs a unit, such as {number}MiB")),
        _ => Ok(()),
    }
}

/// Parses an inclusive range: `1..100`, `10..1`, `-5..5`, `001..100` with zero padding, and `0..100..5` or
/// `0..100:5` with a step.
///
/// # Errors
/// Returns a usage error if the range is malformed or empty, or a number exceeds 64 bits.
pub fn parse_range(text: &str) -> Result<Items, BatchError> {
    let refuse = |why: &str| invalid(format!("invalid range {text:?}: {why}"));
    let malformed = || refuse("use whole numbers of at most 64 bits, as in 1..100, or 0..100..5 with a step");
    let number = |digits: &str| digits.parse::<i64>().map(i128::from).map_err(|_| malformed());
    let (from, rest) = text.split_once("..").ok_or_else(malformed)?;
    let rest = rest.strip_prefix('=').unwrap_or(rest);
    let stepped = rest.split_once("..").or_else(|| rest.split_once(':'));
    let (to, step) = stepped.unwrap_or((rest, "1"));
    let (from, to) = (from.trim(), to.trim());
    let (first, last, step) = (number(from)?, number(to)?, number(step.trim())?);
    if step == 0 || step < 0 && first < last {
        return Err(refuse("the step never reaches the last number, so the range is empty"));
    }
    let step = if last < first { -step.abs() } else { step };
    let is_padded = |end: &str| matches!(end.trim_start_matches('-').as_bytes(), [b'0', _, ..]);
    let width = if is_padded(from) || is_padded(to) { from.len().max(to.len()) } else { 0 };
    Ok(Items::Range {
        first: first as i64,
        step: step as i64,
        count: u64::try_from((last - first) / step + 1).map_err(|_| refuse("it has too many items"))?,
        width: u8::try_from(width).map_err(|_| refuse("the padding exceeds 255 digits"))?,
    })
}

/// Returns the warning for an argument that starts with a misspelled `{in}`, `{out}` or `{outdir}`, or has a number
/// that is the position of one column and the name of another.
#[must_use]
pub fn spelling_warning(word: &[u8], values: Values<'_>) -> Option<String> {
    let text = str::from_utf8(word).ok()?;
    for (position, name) in (1..).zip(values.columns) {
        let is_other = name.parse().is_ok_and(|it| it != position && (1..=values.count).contains(&it));
        if is_other && text.contains(&format!("{{{name}}}")) {
            return Some(format!(
                "{{{name}}} is the column at position {name}, and not the one with that name: rename the columns \
                 with --columns"
            ));
        }
    }
    let name = text.strip_prefix('{')?.split_once('}')?.0;
    likely_meant(name, ["in", "input", "infile", "out", "output", "outfile", "outdir"])?;
    (!name.contains('{') && placeholder(word, values).is_none()).then(|| {
        format!("{{{name}}} is not a placeholder, and stays as it is: use {{in}}, {{out}} or {{outdir}}")
    })
}

/// Returns the warning for a range that counts down without a negative step, as `1..$count` does if the count is 0.
#[must_use]
pub fn range_warning(text: &str) -> Option<String> {
    let Ok(Items::Range { first, step: step @ ..0, count, .. }) = parse_range(text) else { return None };
    let parts: Vec<&str> = text.split("..").flat_map(|part| part.split(':')).map(str::trim).collect();
    let is_explicit = parts.get(2).is_some_and(|step| step.starts_with('-'));
    let (last, noun) = (parts.get(1)?, if count == 1 { "item" } else { "items" });
    (!is_explicit).then(|| {
        format!("the range {text} counts down, and has {count} {noun}: if you mean that, write {first}..{last}..{step}")
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx_jobs::items::Item;

    use super::*;

    const QUEUE: Values<'_> = Values {
        count: 1,
        columns: &[],
        has_files: false,
        is_open: true,
        takes_whole_items: false,
        params: &BTreeMap::new(),
    };

    fn arguments(command: &[&str], values: &[&'static str], is_pooled: bool) -> Result<String, String> {
        let columns = ["path", "No."].map(String::from);
        let columns = if values.len() == 2 { &columns[..] } else { &[] };
        let shape = Values { count: values.len(), columns, is_open: false, ..QUEUE };
        let words = parse_command(command, shape, is_pooled).map_err(|error| error.to_string())?;
        let item = Item::new(values.iter().map(|value| Bytes::from(*value)).collect(), None);
        let expand =
            |word: &Word| String::from_utf8(word.expand(6, &item, &Default::default(), b"/d")).unwrap();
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
                "{print $1} ${HOME} ${1} ${path} {1,3} {os.sep} {print} {{#} }{",
                "{print $1} ${HOME} ${1} ${path} {1,3} {os.sep} {print} {7 }{",
            ),
            (r#"{"n":{2},"o":{{}}}"#, r#"{"n":x y,"o":{}}"#),
            ("a{{3}}{{path}}{{x}}{#}", "a{3}{path}{x}7"),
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
        assert!(arguments(&["p", "{in}"], &[], false).unwrap_err().contains("there are no items"));
        for word in
            ["{0}", "a{2}", "{input}", "{output}", "{in.}", "{in/}", "{out/.}", "{99999999999999999999999}"]
        {
            assert!(
                arguments(&["p", word], &["a"], false).unwrap_err().contains("}} for the literal"),
                "{word}"
            );
        }
    }

    #[test]
    fn unknown_column_is_an_error_if_the_items_can_have_columns() {
        for word in ["{size}", "a{Path/}", "{no.}", "{path.dept}", "{pa th}"] {
            let error = arguments(&["p", word], &["a", "b"], false).unwrap_err();
            assert!(error.contains(r#"the columns are ["path", "No."]"#), "{error}");
        }
        assert_eq!(arguments(&["p", "{size}{{x}}"], &["a"], false).unwrap(), "p|{size}{{x}}|a");
        let queue = QUEUE;
        for word in ["{size}", "{2}"] {
            assert!(parse_word(word.as_bytes(), queue).unwrap_err().to_string().contains("--columns"));
        }
    }

    #[test]
    fn text_of_items_never_becomes_a_shell_script() {
        let parse = |line: &str| arguments(&line.split(',').collect::<Vec<_>>(), &["a"], false);
        for line in ["sh,-c,echo {}", "sh,-c", "env,/bin/bash,-euo,pipefail,-c,--,cat {in}", "zsh,-lc,>{out}"]
        {
            assert!(parse(line).unwrap_err().contains("as code"), "{line}");
        }
        for line in
            ["sh,-c,echo $1,sh,{}", "sh,-c,echo {{}} {#}", "sh,run.sh,-c,{}", "bash,--norc,{}", "wc,-c,{}"]
        {
            assert!(parse(line).is_ok(), "{line}");
        }
        assert!(parse("echo {} | wc").unwrap_err().contains("no shell is involved"));
        assert!(parse("echo,{%}").unwrap_err().contains("not supported"));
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
        let warns =
            ["1..0", "1..-1", "9..1:4", "9..1..-4", "1..1", "-2..-1"].map(|it| range_warning(it).is_some());
        assert_eq!(warns, [true, true, true, false, false, false]);
        let everything = format!("{}..{}", i64::MIN, i64::MAX);
        for text in
            ["", "7", "1..", "a..z", "1.5..3", "1..9..0", "1..9..-1", "1..9223372036854775808", &everything]
        {
            assert!(parse_range(text).is_err(), "{text}");
        }
    }
}
