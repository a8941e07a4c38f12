//! Limits the length of files and functions, so that a file covers one concept and a function fits on a
//! screen.
//!
//! All lines count: a file's length includes comments and inline tests, and a function's includes its
//! signature and closing brace. Test code may exceed the limits, but still appears in the report.

use std::fmt::Write;

use super::Violation;
use super::lexer::{closing, name_at, occurrences};
use super::source::{Source, Sources};

/// The maximum number of lines in a file, including inline tests.
const FILE_LINES_MAX: usize = 800;

/// The maximum number of lines in a function, which is about one screen.
const FUNCTION_LINES_MAX: usize = 60;

/// The number of files, and of functions, that the report lists.
const REPORTED: usize = 10;

/// The length of a file or function.
#[derive(Debug, PartialEq, Eq)]
struct Length {
    lines: usize,
    /// The file's path, followed by the line and name for a function.
    location: String,
    for_tests: bool,
}

/// Returns a report of the project's longest files and functions, longest first.
pub(super) fn report(sources: &Sources) -> String {
    let files = sources.files.iter().map(file_length).collect();
    let functions =
        sources.files.iter().flat_map(|file| functions(file).into_iter().map(|(length, _)| length));
    let mut report = String::new();
    list(&mut report, &format!("longest files (at most {FILE_LINES_MAX} lines):"), files);
    list(
        &mut report,
        &format!("longest functions (at most {FUNCTION_LINES_MAX} lines):"),
        functions.collect(),
    );
    report
}

/// Reports the non-test files and the functions in released code that exceed their limit.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    sources.files.iter().flat_map(check_file).collect()
}

fn check_file(file: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    let length = file_length(file);
    if length.lines > FILE_LINES_MAX && !length.for_tests {
        let message = format!(
            "{} lines, more than {FILE_LINES_MAX}: move a separate concept into its own file",
            length.lines
        );
        found.push(file.violation("sizes", 0, message));
    }
    let functions = if file.is_released() { functions(file) } else { Vec::new() };
    for (function, at) in functions {
        if function.lines > FUNCTION_LINES_MAX && !function.for_tests {
            let lines = function.lines;
            let message = format!(
                "the function has {lines} lines, more than {FUNCTION_LINES_MAX}: split it into its steps"
            );
            found.push(file.violation("sizes", at, message));
        }
    }
    found
}

fn list(report: &mut String, title: &str, mut lengths: Vec<Length>) {
    lengths.sort_by(|a, b| b.lines.cmp(&a.lines).then_with(|| a.location.cmp(&b.location)));
    // Writing to a string cannot fail.
    let _ = writeln!(report, "{title}");
    for Length { lines, location, for_tests } in lengths.iter().take(REPORTED) {
        let kind = if *for_tests { "  (test code)" } else { "" };
        let _ = writeln!(report, "{lines:>6}  {location}{kind}");
    }
}

fn file_length(file: &Source) -> Length {
    Length { lines: file.text.lines().count(), location: file.path.clone(), for_tests: file.is_test_file() }
}

/// Returns the length and start offset of each function in `file` that has a body.
fn functions(file: &Source) -> Vec<(Length, usize)> {
    let code = &file.code;
    let with_body = occurrences(code, "fn").filter_map(|at| {
        let name = name_at(code, at + "fn".len())?;
        let end = body_end(code, name.end)?;
        let lines = 1 + code[at..end].matches('\n').count();
        let location = format!("{}:{} {}", file.path, file.line(at), &code[name]);
        Some((Length { lines, location, for_tests: file.is_test(at) }, at))
    });
    with_body.collect()
}

/// Returns the end of the body of the function whose signature continues at `at`, or `None` if it has no
/// body.
fn body_end(code: &str, mut at: usize) -> Option<usize> {
    loop {
        match code.as_bytes().get(at)? {
            b'(' | b'[' => at = closing(code, at),
            b'{' => return Some(closing(code, at)),
            b';' => return None,
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    /// Returns a function of `lines` lines, with braces inside literals and comments.
    fn function(lines: usize) -> String {
        assert!(lines >= 3);
        format!("fn long() {{\n    let _ = '{{'; // }}\n{}}}\n", "    \"}}\";\n".repeat(lines - 3))
    }

    #[test]
    fn function_one_line_over_the_limit_is_reported() {
        let fits = function(FUNCTION_LINES_MAX);
        let exceeds = format!("//! Header.\n{}", function(FUNCTION_LINES_MAX + 1));
        let found = check(&sources(&[("crates/a/src/fits.rs", &fits), ("crates/a/src/long.rs", &exceeds)]));
        assert_eq!(locations(&found), ["crates/a/src/long.rs:2"]);
        assert!(found[0].message.contains("61 lines"), "{}", found[0].message);
    }

    #[test]
    fn file_one_line_over_the_limit_is_reported() {
        let fits = "//\n".repeat(FILE_LINES_MAX);
        let exceeds = "//\n".repeat(FILE_LINES_MAX + 1);
        let found = check(&sources(&[
            ("crates/a/src/fits.rs", &fits),
            ("crates/a/src/long.rs", &exceeds),
            ("crates/a/tests/long.rs", &exceeds),
            ("xtask/src/long.rs", &exceeds),
        ]));
        assert_eq!(locations(&found), ["crates/a/src/long.rs:1", "xtask/src/long.rs:1"]);
    }

    #[test]
    fn functions_of_tests_and_tools_are_reported_but_do_not_fail() {
        let test = format!("#[test]\n{}", function(200));
        let all = sources(&[("crates/a/src/a.rs", &test), ("xtask/src/b.rs", &function(100))]);
        assert!(check(&all).is_empty());
        let report = report(&all);
        assert!(report.contains("   200  crates/a/src/a.rs:2 long  (test code)"), "{report}");
        assert!(report.contains("   100  xtask/src/b.rs:1 long\n"), "{report}");
    }

    #[test]
    fn all_kinds_of_signatures_are_parsed() {
        let text = "trait T { fn no_body(&self); }\nfn g<const N: usize>(f: fn(u8) -> u8, x: [u8; { 2 }])\nwhere T: X,\n{\n}";
        let all = sources(&[("crates/a/src/a.rs", text)]);
        let found: Vec<Length> = functions(&all.files[0]).into_iter().map(|(length, _)| length).collect();
        assert_eq!(
            found,
            [Length { lines: 4, location: "crates/a/src/a.rs:2 g".to_owned(), for_tests: false }]
        );
    }

    #[test]
    fn report_lists_only_the_longest() {
        let texts: Vec<String> = (3..30).map(function).collect();
        let paths: Vec<String> = (3..30).map(|number| format!("crates/a/src/{number}.rs")).collect();
        let files: Vec<(&str, &str)> =
            paths.iter().map(String::as_str).zip(texts.iter().map(String::as_str)).collect();
        assert_eq!(report(&sources(&files)).lines().count(), 2 * (1 + REPORTED));
    }
}
