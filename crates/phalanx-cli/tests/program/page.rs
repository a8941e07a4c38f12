//! The pages of the manual, as far as a shell understands them: commands, what they print, and files that a reader saves.
//!
//! A block of the kind `console` has commands behind `$ `, their further lines behind `> `, and below each what it prints; there
//! `…` stands for anything, and a line of it for any lines. A block of TOML whose first line is `# NAME.toml` is a file. A comment
//! right before a block, which readers do not see, may say `not run:` with the reason, or `run last`.

use std::fs;
use std::path::{Path, PathBuf};

/// What stands for anything in what a command prints.
const ANYTHING: &str = "…";

/// Where something stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) page: String,
    pub(crate) line: usize,
}

/// One command, and what the page shows of its output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) place: Place,
    pub(crate) command: String,
    pub(crate) shown: Vec<String>,
}

/// When a block is run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum When {
    InTurn,
    Last,
    /// Never, for this reason.
    Never(String),
}

/// A part of a page that is no prose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    Commands { when: When, steps: Vec<Step> },
    File { name: String, text: String },
}

/// The folder of the whole project, which the archive of this package lacks.
pub(crate) fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the path and text of each page: the README, the tutorials, then the others by file name.
pub(crate) fn pages() -> Vec<(String, String)> {
    let mut names = Vec::new();
    for section in ["tutorials", "guides", "reference", "design"] {
        for entry in fs::read_dir(project().join("docs").join(section)).unwrap() {
            names.push((section, entry.unwrap().file_name().into_string().unwrap()));
        }
    }
    names.retain(|(_, name)| name.ends_with(".md"));
    names.sort_by_key(|(section, name)| (*section != "tutorials", name.clone()));
    let paths = names.iter().map(|(section, name)| format!("docs/{section}/{name}"));
    std::iter::once("README.md".to_owned())
        .chain(paths)
        .map(|path| (path.clone(), fs::read_to_string(project().join(path)).unwrap()))
        .collect()
}

/// The parts of a page, in their order.
pub(crate) fn parts(page: &str, text: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut when = When::InTurn;
    let mut lines = text.lines().enumerate();
    while let Some((_, line)) = lines.next() {
        if let Some(comment) = line.strip_prefix("<!-- ") {
            let words = comment.trim_end_matches("-->").trim();
            when = match words.strip_prefix("not run:") {
                Some(reason) => When::Never(reason.trim().to_owned()),
                None if words == "run last" => When::Last,
                None => When::InTurn,
            };
        } else if let Some(kind) = line.strip_prefix("```") {
            let block: Vec<(usize, &str)> = lines.by_ref().take_while(|(_, line)| *line != "```").collect();
            let when = std::mem::replace(&mut when, When::InTurn);
            match (kind, file_name(&block)) {
                ("console", _) => parts.push(Part::Commands { when, steps: steps(page, &block) }),
                ("sh" | "bash" | "shell", _) => {
                    panic!("{page}: commands stand in blocks of the kind `console`")
                }
                ("toml", Some(name)) => {
                    let text = block.iter().map(|(_, line)| format!("{line}\n")).collect();
                    parts.push(Part::File { name, text });
                }
                _ => {}
            }
        } else if !line.is_empty() {
            when = When::InTurn;
        }
    }
    parts
}

fn file_name(block: &[(usize, &str)]) -> Option<String> {
    let name = block.first()?.1.strip_prefix("# ")?;
    (name.ends_with(".toml") && !name.contains([' ', '/'])).then(|| name.to_owned())
}

fn steps(page: &str, block: &[(usize, &str)]) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (at, line) in block {
        if let Some(command) = line.strip_prefix("$ ") {
            let place = Place { page: page.to_owned(), line: at + 1 };
            steps.push(Step { place, command: command.to_owned(), shown: Vec::new() });
            continue;
        }
        let step =
            steps.last_mut().unwrap_or_else(|| panic!("{page}:{}: a command begins with `$ `", at + 1));
        match line.strip_prefix("> ") {
            Some(more) if step.shown.is_empty() => step.command = format!("{}\n{more}", step.command),
            _ => step.shown.push((*line).to_owned()),
        }
    }
    steps
}

/// Whether a command has printed what the page shows. How wide the columns of a table are does not matter.
pub(crate) fn is_as_shown(shown: &[String], printed: &[&str]) -> bool {
    match shown.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line.trim() == ANYTHING => {
            (0..=printed.len()).any(|skipped| is_as_shown(rest, &printed[skipped..]))
        }
        Some((line, rest)) => printed
            .split_first()
            .is_some_and(|(first, others)| is_line_as_shown(line, first) && is_as_shown(rest, others)),
    }
}

fn is_line_as_shown(shown: &str, printed: &str) -> bool {
    let one_space = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (shown, printed) = (one_space(shown), one_space(printed));
    let pieces: Vec<&str> = shown.split(ANYTHING).map(str::trim).collect();
    let [first, middle @ .., last] = &pieces[..] else { return shown == printed };
    let Some(mut left) = printed.strip_prefix(first) else { return false };
    for piece in middle {
        match left.find(piece) {
            Some(at) => left = &left[at + piece.len()..],
            None => return false,
        }
    }
    left.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_read_as_a_reader_types_it() {
        let text = "# A page\n\n```console\n$ one\n1\n$ two <<EOF\n> 2\n> EOF\n```\n\n```toml\n# a.toml\nb = 1\n```\n\n\
                    <!-- not run: it needs a moon -->\n```console\n$ three\n```\n\n<!-- run last -->\n```console\n$ four\n```\n";
        let parts = parts("p.md", text);
        let step = |line, command: &str, shown: &[&str]| Step {
            place: Place { page: "p.md".to_owned(), line },
            command: command.to_owned(),
            shown: shown.iter().map(|line| (*line).to_owned()).collect(),
        };
        let steps = vec![step(4, "one", &["1"]), step(6, "two <<EOF\n2\nEOF", &[])];
        assert_eq!(parts[0], Part::Commands { when: When::InTurn, steps });
        assert_eq!(parts[1], Part::File { name: "a.toml".to_owned(), text: "# a.toml\nb = 1\n".to_owned() });
        let when = |part: &Part| match part {
            Part::Commands { when, .. } => Some(when.clone()),
            Part::File { .. } => None,
        };
        let never = When::Never("it needs a moon".to_owned());
        assert_eq!(parts[2..].iter().map(when).collect::<Vec<_>>(), [Some(never), Some(When::Last)]);
    }

    #[test]
    fn what_is_shown_must_be_printed() {
        let is = |shown: &str, printed: &str| {
            let shown: Vec<String> = shown.lines().map(str::to_owned).collect();
            is_as_shown(&shown, &printed.lines().collect::<Vec<_>>())
        };
        assert!(is("a   b", "a b") && is("a … d", "a b c d") && is("…", "") && is("…\nz", "a\nb\nz"));
        assert!(is("NODE  STATE\nw     …", "NODE STATE\nw     ready 1"));
        assert!(
            !is("a", "b")
                && !is("a", "a\nb")
                && !is("a\nb", "a")
                && !is("a … d", "a b c")
                && !is("…\nz", "a")
        );
    }
}
