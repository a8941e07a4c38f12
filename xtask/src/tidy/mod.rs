//! `cargo xtask tidy`: checks the workspace conventions that the compiler cannot.
//!
//! Each rule is a file in this directory, with a function that returns the violations and tests that show the
//! rule failing. The rules read the project's files and cargo's metadata, and build nothing.

mod actors;
mod allow;
mod archives;
mod biased_select;
mod cycles;
mod error_text;
mod features;
mod headers;
mod kernel;
mod layers;
mod layout;
mod lexer;
mod manifests;
mod pages;
mod paths;
mod program;
mod routes;
mod runtime_free;
mod seams;
mod source;
mod test_code;
mod test_links;
mod words;

use std::fmt;
use std::process::ExitCode;

use crate::Workspace;
use source::Sources;

/// A violation of a tidy rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the rule.
    rule: &'static str,
    /// The location: a package, or a path relative to the workspace root with an optional line number.
    location: String,
    /// A description of the problem, and of how to fix it.
    message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} [{}]", self.location, self.message, self.rule)
    }
}

/// Runs the task: checks every rule.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    if let Some(unknown) = arguments.first() {
        return Err(format!("tidy takes no arguments, but got {unknown:?}"));
    }
    match check(&Workspace::load()?) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(reason) => {
            println!("tidy: {reason}");
            Ok(ExitCode::FAILURE)
        }
    }
}

/// Prints every violation. Fails if there is a violation.
fn check(workspace: &Workspace) -> Result<(), String> {
    let sources = Sources::load(&workspace.root)?;
    let found = violations(workspace, &sources)?;
    for violation in &found {
        println!("{violation}");
    }
    match found.len() {
        0 => {
            println!("tidy: checked {} files, no violations", sources.files.len());
            Ok(())
        }
        1 => Err("1 violation".to_owned()),
        many => Err(format!("{many} violations")),
    }
}

fn violations(workspace: &Workspace, sources: &Sources) -> Result<Vec<Violation>, String> {
    let mut found = layers::check(workspace);
    found.extend(runtime_free::check(workspace)?);
    found.extend(features::check(workspace)?);
    found.extend(manifests::check(workspace)?);
    found.extend(archives::check(workspace, sources));
    found.extend(pages::check(workspace)?);
    found.extend(program::check(workspace)?);
    found.extend(kernel::check(sources));
    found.extend(seams::check(sources));
    found.extend(routes::check(sources));
    found.extend(biased_select::check(sources));
    found.extend(actors::check(sources));
    found.extend(headers::check(sources));
    found.extend(error_text::check(sources));
    found.extend(layout::check(sources));
    found.extend(cycles::check(sources));
    found.extend(words::check(&workspace.root)?);
    found.extend(test_links::check(&workspace.root)?);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violation_is_one_line_that_an_editor_can_parse() {
        let violation =
            Violation { rule: "cycles", location: "a.rs:7".to_owned(), message: "too long".to_owned() };
        assert_eq!(violation.to_string(), "a.rs:7: too long [cycles]");
    }

    #[test]
    fn arguments_are_rejected() {
        assert!(run(&["--fix".to_owned()]).is_err());
    }
}
