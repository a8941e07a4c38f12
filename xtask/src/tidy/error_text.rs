//! Checks that released code does not decide by the text of a message, so that rewording one changes no exit
//! code, status or retry. Only a `compat` module may parse the text that an older version sends.
//!
//! The rule does not know types. It recognizes a message by its prose, or by the name of its variable.

use std::ops::Range;

use super::Violation;
use super::lexer::{closing, literals, name_at, occurrences};
use super::source::{Source, Sources};

const RULE: &str = "error-text";

/// The methods that search or compare text.
const METHODS: &str = "contains starts_with ends_with strip_prefix strip_suffix split_once rsplit_once split rsplit \
                       find rfind matches eq ne eq_ignore_ascii_case";

/// The last words of the names of variables and fields that hold a message.
const MESSAGES: &[&str] = &["message", "error", "failure", "reason", "why", "cause", "notice", "warning"];

/// The methods that return the text of their receiver.
const CONVERSIONS: &[&str] =
    &["to_string", "as_str", "as_deref", "trim", "to_lowercase", "to_ascii_lowercase"];

/// A file below `crates`, a part of each expression that may match text there, and who writes that text.
type Foreign = (&'static str, &'static [&'static str], &'static str);

/// Text from other programs, which offer no code in its place.
const FOREIGN: &[Foreign] = &[
    ("phalanx-cli/src/agent/provision/slurm/shape.rs", &["sbatch: ", "processors", "in partition"], "Slurm"),
    ("phalanx-cli/src/command/man.rs", &[".SH EXTRA"], "clap_mangen"),
    ("phalanx-cli/src/command/topic/transfer.rs", &[" at line "], "serde_json"),
    ("phalanx-discovery/src/etcd/gateway.rs", &["message.", "(sign)", "404 page"], "etcd and rustls"),
    ("phalanx-discovery/src/etcd/messages.rs", &["rpc error", " desc = "], "etcd"),
    ("phalanx-discovery/src/http/mod.rs", &["not valid for any names"], "rustls"),
    ("phalanx-discovery/src/http/tls.rs", &["BEGIN CERTIFICATE"], "a PEM encoder"),
    ("phalanx-discovery/src/kubernetes/error.rs", &["peer certificate"], "rustls"),
    ("phalanx-drivers/src/process/linux/items/python/environments.rs", &["# python: "], "a requirements.txt"),
    ("phalanx-drivers/src/docker/archive.rs", &["LOADED"], "Docker"),
    (
        "phalanx-drivers/src/docker/daemon.rs",
        &["`stopped`", "no space left", "disk quota", "state improper", "warning."],
        "Docker and Podman",
    ),
    ("phalanx-drivers/src/docker/handler.rs", &["no such image"], "Docker"),
    ("phalanx-drivers/src/docker/images.rs", &["access denied", "manifest unknown"], "a registry"),
    ("phalanx-drivers/src/docker/items/mod.rs", &["memory limit"], "Docker"),
    ("phalanx-drivers/src/process/linux/orphans.rs", &["Max file locks"], "Linux"),
    ("phalanx-jobs/src/any_error.rs", &["cause_message"], "the application"),
    ("phalanx-commands/src/text/json_file.rs", &[" at line "], "serde_json"),
    ("phalanx-commands/src/text/json_file.rs", &["key.name"], "the user, as a job file's key"),
    ("phalanx-commands/src/text/toml_file.rs", &["key.get_ref()"], "the user, as a job file's key"),
];

/// Reports the expressions that match on a message, and the unused entries of [`FOREIGN`].
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    check_with(sources, FOREIGN)
}

fn check_with(sources: &Sources, foreign: &[Foreign]) -> Vec<Violation> {
    let entries = foreign.iter().flat_map(|(file, parts, by)| parts.iter().map(move |it| (*file, *it, *by)));
    let (mut found, mut unused) = (Vec::new(), Vec::from_iter(entries.clone()));
    let constants: Vec<_> = sources.released().flat_map(constants).collect();
    // The simulator is test code.
    let is_exempt =
        |file: &Source| ["/compat/", "/compat.rs", "/phalanx-sim/"].iter().any(|it| file.path.contains(it));
    for file in sources.released().filter(|file| !is_exempt(file) && !file.is_test_file()) {
        for site in sites(file, &constants).into_iter().filter(|site| !file.is_test(site.start)) {
            let text = &file.text[site.clone()];
            match entries.clone().find(|(path, part, _)| file.path.ends_with(path) && text.contains(part)) {
                Some(entry) => unused.retain(|other| *other != entry),
                None => {
                    let text = Vec::from_iter(text.split_whitespace()).join(" ");
                    let advice = "use a type, or a `compat` module; list another program's text in";
                    let message = format!("`{text}` decides by text: {advice} {}", file!());
                    found.push(file.violation(RULE, site.start, message));
                }
            }
        }
    }
    found.extend(unused.into_iter().map(|(path, part, by)| Violation {
        rule: RULE,
        location: file!().to_owned(),
        message: format!("{path} no longer matches {part:?} from {by}: remove the entry"),
    }));
    found
}

struct Constant<'a> {
    file: &'a str,
    name: &'a str,
    is_public: bool,
    is_prose: bool,
}

fn constants(file: &Source) -> impl Iterator<Item = Constant<'_>> {
    let keywords = occurrences(&file.code, "const").chain(occurrences(&file.code, "static"));
    keywords.filter(|at| !file.is_test(*at)).filter_map(|at| {
        let name = name_at(&file.code, name_at(&file.code, at)?.end)?;
        let value = name.end + file.code[name.end..].strip_prefix(':')?.find('=')?;
        let is_prose = file.code[name.end..value].contains("str")
            && has_prose(&file.text[value..value + file.code[value..].find(';')?]);
        let is_public = file.code[..at].rsplit('\n').next()?.contains("pub");
        Some(Constant { file: &file.path, name: &file.code[name], is_public, is_prose })
    })
}

/// Returns whether a literal in `text` has two words, or a word that introduces a detail, as in `refused: `.
fn has_prose(text: &str) -> bool {
    literals(text).into_iter().map(|literal| &text[literal]).any(|literal| {
        let words = literal.split(' ').filter(|word| word.contains(char::is_alphabetic)).count();
        words + usize::from(literal.contains(": ") || literal.starts_with("\" ") && literal.ends_with(" \""))
            > 1
    })
}

/// Returns the searches, comparisons and patterns in `file` that involve a message.
fn sites(file: &Source, constants: &[Constant<'_>]) -> Vec<Range<usize>> {
    let (code, text) = (&*file.code, &*file.text);
    let holds_prose = |name: &str| {
        let mut named = constants.iter().filter(|it| it.name == name);
        let own = named.clone().find(|it| it.file == file.path);
        own.map_or_else(|| named.any(|it| it.is_public && it.is_prose), |it| it.is_prose)
    };
    let is_prose = |at: Range<usize>| {
        has_prose(&text[at.clone()])
            || names(&code[at]).any(|it| !it.contains(char::is_lowercase) && holds_prose(it))
    };
    let mut found = Vec::new();
    for (method, at) in METHODS.split(' ').flat_map(|it| occurrences(code, it).map(move |at| (it, at))) {
        let open = at + method.len();
        if code[..at].ends_with('.') && code[open..].starts_with('(') {
            let (start, end) = (operand_start(file, code[..at - 1].trim_end().len()), closing(code, open));
            // A character is layout rather than wording, and a closure is checked by itself.
            let is_text = !text[open + 1..].trim_start().starts_with(['\'', '[', '|']);
            let (receiver, pattern) = (&code[start..at], &code[open..end]);
            let is_printed = receiver.ends_with("to_string().")
                || pattern.contains(".to_string()") && (pattern.contains("::") || is_message(pattern));
            if is_text && (is_printed || is_message(receiver) || is_prose(start..end)) {
                found.push(start..end);
            }
        }
    }
    for (at, operator) in [" == ", " != ", " => "].into_iter().flat_map(|it| code.match_indices(it)) {
        let end = if operator == " => " { at } else { operand_end(code, at + operator.len()) };
        let start = operand_start(file, at);
        let is_text = text[start..end].contains('"') || code[start..end].contains(".to_string()");
        let compares_message = end > at && (is_message(&code[start..at]) || is_message(&code[at..end]));
        if is_prose(start..end) || is_text && compares_message {
            found.push(start..end);
        }
    }
    for (at, call) in code.match_indices("matches!(") {
        let end = closing(code, at + call.len() - 1);
        let guard = occurrences(&code[at..end], "if").next().map_or(end, |guard| at + guard);
        found.extend(is_prose(at..guard).then_some(at..guard));
    }
    found.sort_by_key(|site| site.start);
    found.dedup_by_key(|site| site.start);
    found
}

fn names(code: &str) -> impl DoubleEndedIterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|name| !name.is_empty())
}

fn is_message(operand: &str) -> bool {
    let name = names(operand).rfind(|name| !CONVERSIONS.contains(name));
    name.and_then(|name| name.rsplit('_').next()).is_some_and(|word| MESSAGES.contains(&word))
}

/// Returns the start of the path, literal or chain of calls that ends at `end`, within its line.
fn operand_start(file: &Source, end: usize) -> usize {
    let (code, text, mut depth, mut is_quoted) = (file.code.as_bytes(), file.text.as_bytes(), 0, false);
    let before = (0..end).rev().find(|&at| {
        is_quoted ^= text[at] == b'"';
        depth += i32::from(b")]".contains(&code[at])) - i32::from(b"([".contains(&code[at]));
        text[at] == b'\n' || depth < 0 || depth == 0 && !is_quoted && text[at] == b' '
    });
    before.map_or(0, |at| at + 1)
}

/// Returns the end of the right side of a comparison, which starts at `at`.
fn operand_end(code: &str, mut at: usize) -> usize {
    loop {
        match code.as_bytes()[at..] {
            [b'(' | b'[', ..] => at = closing(code, at),
            [] | [b'&', b'&', ..] => return at,
            [byte, ..] if b")]{},;|=\n".contains(&byte) => return at,
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    fn count(path: &str, code: &str) -> usize {
        let constants = r#"pub const FULL: &str = "is full"; pub const KEY: &str = "jobs/";"#;
        check_with(&sources(&[(path, code), ("crates/b/src/compat.rs", constants)]), &[]).len()
    }

    #[test]
    fn matching_a_message_is_reported_only_in_product_code() {
        for code in [
            r#"text.contains("no quorum")"#,
            r#"text.strip_prefix("refused: ")"#,
            r#"text.find(&format!("the name {name}"))"#,
            "text.ends_with(b::FULL)",
            "text.contains(&Error::Unknown.to_string())",
            r#"it.to_string().starts_with("timeout")"#,
            "error.message\n    .contains(phrase)",
            r#"last_error.to_lowercase().contains("full")"#,
            r#"if why == "full" {}"#,
            r#"if "is full" != text {}"#,
            "text == Some(FULL)",
            "text == error.to_string()",
            r#"match text { Some("is full") => 1 }"#,
            "matches!(text, FULL)",
        ] {
            assert_eq!(count("crates/a/src/a.rs", code), 1, "{code}");
            assert_eq!(count("crates/a/src/a.rs", &format!("#[test]\nfn f() {{ {code} }}")), 0, "{code}");
            for path in ["crates/a/src/compat.rs", "crates/a/src/compat/a.rs", "xtask/src/a.rs"] {
                assert_eq!(count(path, code), 0, "{path}: {code}");
            }
        }
    }

    #[test]
    fn types_keys_and_layout_pass() {
        for code in [
            "reason == Reason::Full",
            "key.starts_with(KEY)",
            r#"const FULL: &str = "full/"; key.starts_with(FULL)"#,
            r"message.split_once('\n')",
            "id.to_string() == name",
            r#"require(count != 0, "must be positive")"#,
            r#"match count { 0 => "is empty", _ => FULL }"#,
            r#"// text.contains("no quorum")"#,
        ] {
            assert_eq!(count("crates/a/src/a.rs", code), 0, "{code}");
        }
    }

    #[test]
    fn exception_covers_only_its_text_and_must_be_used() {
        let code = "a.contains(\"no such image\");\na.contains(\"no quorum\");";
        let foreign: [Foreign; 1] = [("a/src/a.rs", &["no such image", "gone"], "Docker")];
        let found = check_with(&sources(&[("crates/a/src/a.rs", code)]), &foreign);
        assert_eq!(locations(&found), ["crates/a/src/a.rs:2", file!()]);
    }
}
