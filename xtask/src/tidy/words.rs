//! Checks all text files for markers of unfinished work, and for paths that are specific to one machine.

use std::fs;
use std::path::Path;

use super::Violation;
use super::lexer::occurrences;
use super::source::list_files;

/// The way in which a banned word is matched.
#[derive(Debug, Clone, Copy)]
enum Match {
    /// Matches only if the word is not part of a longer identifier.
    WholeWord,
    /// Matches any substring, ignoring case.
    Anywhere,
}

/// The banned words, each with advice. Each word is split in two, so that this file passes its own rule.
const WORDS: &[(&str, &str, Match, &str)] = &[
    ("TO", "DO", Match::WholeWord, UNFINISHED),
    ("FIX", "ME", Match::WholeWord, UNFINISHED),
    ("XX", "X", Match::WholeWord, UNFINISHED),
    ("unimplemented", "!", Match::Anywhere, UNFINISHED),
    ("under ", "construction", Match::Anywhere, UNFINISHED),
    ("/wo", "rk/", Match::Anywhere, ONE_MACHINE),
    ("/ro", "ot/", Match::Anywhere, ONE_MACHINE),
    ("/ho", "me/", Match::Anywhere, ONE_MACHINE),
];

const UNFINISHED: &str = "finish the work, or remove the marker and open an issue";
const ONE_MACHINE: &str =
    "this path is specific to one machine; make it relative to the project root, or take it as an argument";

/// Reports every banned word in the project's text files.
pub(super) fn check(root: &Path) -> Result<Vec<Violation>, String> {
    let mut paths = Vec::new();
    list_files(root, root, &mut paths)?;
    let mut found = Vec::new();
    for path in paths {
        let bytes = fs::read(root.join(&path)).map_err(|error| format!("cannot read {path}: {error}"))?;
        // Skip binary files.
        if let Ok(text) = std::str::from_utf8(&bytes) {
            found.extend(check_text(&path, text));
        }
    }
    Ok(found)
}

fn check_text(path: &str, text: &str) -> Vec<Violation> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for &(start, end, how, reason) in WORDS {
            let word = format!("{start}{end}");
            if contains(line, &word, how) {
                let location = format!("{path}:{}", number + 1);
                found.push(Violation { rule: "words", location, message: format!("`{word}`: {reason}") });
            }
        }
    }
    found
}

fn contains(line: &str, word: &str, how: Match) -> bool {
    match how {
        Match::WholeWord => occurrences(line, word).next().is_some(),
        Match::Anywhere => line.to_ascii_lowercase().contains(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_is_found_with_its_line() {
        for (start, end, _, _) in WORDS {
            let found = check_text("a.md", &format!("one\ntwo {start}{end} three"));
            assert_eq!(found.len(), 1, "{start}{end}");
            assert_eq!(found[0].location, "a.md:2");
        }
    }

    #[test]
    fn substrings_of_other_words_pass() {
        assert!(check_text("a.md", "XX XXXX TO DO todo = \"warn\" /homepage /workers/ home/").is_empty());
    }

    #[test]
    fn text_files_are_checked_except_generated_ones() {
        let root = tempfile::tempdir().expect("a temporary directory can be created");
        let text = format!("{}{}", WORDS[0].0, WORDS[0].1);
        for directory in [".ci", "target", ".git"] {
            fs::create_dir(root.path().join(directory)).expect("the directory can be created");
            fs::write(root.path().join(directory).join("run"), &text).expect("the file can be written");
        }
        fs::write(root.path().join("binary"), b"\xFF\xFE").expect("the binary file can be written");
        let found = check(root.path()).expect("the files can be read");
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].location, ".ci/run:1");
    }
}
