//! Checks the Markdown pages: links resolve, the index is complete, and the commands they mention exist.

use std::fs;

use super::Violation;
use super::source::list_files;
use crate::{USAGE, Workspace};

/// The file name of the project's README.
const FRONT: &str = "README.md";

/// The page that must link to every page of the manual.
const INDEX: &str = "docs/README.md";

/// A Markdown file of the project.
#[derive(Debug, PartialEq, Eq)]
struct Page {
    /// The path relative to the workspace root, with forward slashes.
    path: String,
    text: String,
}

/// The files and programs that exist in the workspace, and that Markdown pages are therefore allowed to refer
/// to.
#[derive(Debug, Default)]
struct Known {
    /// The paths of all files, relative to the workspace root.
    files: Vec<String>,
    /// The package name and target name of every cargo target.
    programs: Vec<(String, String)>,
}

/// Reports the problems in all Markdown files of the project.
pub(super) fn check(workspace: &Workspace) -> Result<Vec<Violation>, String> {
    let mut known = Known::default();
    list_files(&workspace.root, &workspace.root, &mut known.files)?;
    for package in &workspace.packages {
        known
            .programs
            .extend(package.targets.iter().map(|target| (package.name.clone(), target.name.clone())));
    }
    let paths = known.files.iter().filter(|path| path.ends_with(".md"));
    let pages: Result<Vec<Page>, String> = paths
        .map(|path| {
            let text = fs::read_to_string(workspace.root.join(path))
                .map_err(|error| format!("cannot read {path}: {error}"))?;
            Ok(Page { path: path.clone(), text })
        })
        .collect();
    Ok(check_pages(&pages?, &known))
}

fn check_pages(pages: &[Page], known: &Known) -> Vec<Violation> {
    let mut found = Vec::new();
    for page in pages {
        found.extend(
            page.links().into_iter().filter_map(|(line, link)| broken(page, line, link, pages, known)),
        );
        found.extend(commands(page, known));
    }
    found.extend(missing(pages));
    found
}

impl Page {
    fn violation(&self, line: usize, message: String) -> Violation {
        Violation { rule: "pages", location: format!("{}:{line}", self.path), message }
    }

    /// Returns the lines outside code blocks, with their 1-based line numbers.
    fn prose(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut is_code = false;
        let lines = self.text.lines().enumerate().filter(move |(_, line)| {
            let is_fence = line.trim_start().starts_with("```");
            is_code ^= is_fence;
            !is_code && !is_fence
        });
        lines.map(|(at, line)| (at + 1, line))
    }

    /// Returns the targets of the page's links within the project, with their line numbers.
    fn links(&self) -> Vec<(usize, &str)> {
        let mut links = Vec::new();
        for (at, line) in self.prose() {
            // Skip inline code, which cannot contain a link.
            for text in line.split('`').step_by(2) {
                let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
                links.extend(targets.map(|(target, _)| (at, target)));
            }
        }
        // Skip rustdoc links to items, and external URLs.
        links.retain(|(_, target)| !target.contains("::") && !target.contains("://"));
        links
    }

    /// Returns the link anchors of the page's headings.
    fn anchors(&self) -> Vec<String> {
        let headings =
            self.prose().filter_map(|(_, line)| Some(line.strip_prefix('#')?.trim_start_matches('#')));
        headings
            .map(|heading| {
                let kept = heading
                    .trim()
                    .chars()
                    .filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
                kept.collect::<String>().to_lowercase().replace(' ', "-")
            })
            .collect()
    }
}

/// Resolves the link `target` on the page `from` to a path relative to the workspace root.
fn resolved(from: &str, target: &str) -> String {
    let mut segments: Vec<&str> = from.split('/').collect();
    segments.pop();
    for segment in target.split('/') {
        match segment {
            "." | "" => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    segments.join("/")
}

fn broken(page: &Page, line: usize, link: &str, pages: &[Page], known: &Known) -> Option<Violation> {
    let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
    let path = if target.is_empty() { page.path.clone() } else { resolved(&page.path, target) };
    let exists = known.files.iter().any(|file| *file == path || file.starts_with(&format!("{path}/")));
    if !exists {
        return Some(page.violation(line, format!("the link to {link:?} is broken: {path} does not exist")));
    }
    let target_page = pages.iter().find(|other| other.path == path)?;
    let is_missing = !anchor.is_empty() && !target_page.anchors().iter().any(|other| other == anchor);
    is_missing.then(|| page.violation(line, format!("{path} has no heading #{anchor}")))
}

/// Reports mentions of `cargo xtask` tasks and `cargo run` programs that do not exist.
fn commands(page: &Page, known: &Known) -> Vec<Violation> {
    let mut found = Vec::new();
    for (at, line) in page.text.lines().enumerate() {
        let name = |text: &str| {
            let end = text.find(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter));
            text[..end.unwrap_or(text.len())].to_owned()
        };
        for task in line.split("cargo xtask ").skip(1).map(name).filter(|task| !task.is_empty()) {
            if !USAGE.lines().any(|line| line.strip_prefix("  ").is_some_and(|line| name(line) == task)) {
                found.push(page.violation(at + 1, format!("`cargo xtask` has no task {task:?}")));
            }
        }
        for run in line.split("cargo run -p ").skip(1) {
            let after = |flag: &str| run.split_once(flag).map(|(_, rest)| name(rest));
            let Some(program) = after("--bin ").or_else(|| after("--example ")) else { continue };
            // The name is empty if the page uses a placeholder.
            let wanted = (name(run), program);
            if !wanted.1.is_empty() && !known.programs.contains(&wanted) {
                found.push(page.violation(at + 1, format!("{} has no program {:?}", wanted.0, wanted.1)));
            }
        }
    }
    found
}

/// Reports the pages of the manual that the index does not link to.
fn missing(pages: &[Page]) -> Vec<Violation> {
    let links = pages.iter().filter(|page| page.path == INDEX).flat_map(Page::links);
    let linked: Vec<String> =
        links.map(|(_, link)| resolved(INDEX, link.split('#').next().unwrap_or(link))).collect();
    let is_linked = |path: &str| linked.iter().any(|link| link == path || path == format!("{link}/{FRONT}"));
    let manual = pages.iter().filter(|page| match page.path.split('/').collect::<Vec<_>>()[..] {
        ["docs", name] => name != FRONT,
        ["docs", _, _] | ["docs", _, _, FRONT] => true,
        _ => false,
    });
    manual
        .filter(|page| !is_linked(&page.path))
        .map(|page| page.violation(1, format!("{INDEX} does not link to this page: add it to the index")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(path: &str, text: &str) -> Page {
        Page { path: path.to_owned(), text: text.to_owned() }
    }

    fn found(pages: &[Page]) -> Vec<String> {
        let files = pages.iter().map(|page| page.path.clone()).chain(["crates/a/src/lib.rs".to_owned()]);
        let programs = vec![("examples".to_owned(), "hello".to_owned())];
        let known = Known { files: files.collect(), programs };
        check_pages(pages, &known).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn good_pages_pass() {
        let front = "# A\n[one](docs/one.md) [two](docs/two) [code](crates/a) [far](https://example.org/x)\n\
                     `a[0](b)` cargo xtask tidy, cargo run -p examples --bin hello\n```\n[x](y)\n```\n";
        let one = "# One\n## What `it` is, and why\n[up](../README.md#a) [here](#what-it-is-and-why)\n";
        let pages = [
            page("README.md", front),
            page("docs/one.md", one),
            page("docs/README.md", "[one](one.md) [three](two/three)\n"),
            page("docs/two/three/README.md", "[b](b.md)\n"),
            page("docs/two/three/b.md", ""),
        ];
        assert_eq!(found(&pages), Vec::<String>::new());
    }

    #[test]
    fn each_kind_of_problem_is_reported() {
        for (text, message) in [
            ("[a](b.md)", "is broken"),
            ("[a](#b)", "no heading #b"),
            ("cargo xtask fly", "no task \"fly\""),
            ("cargo run -p examples --bin fly", "no program \"fly\""),
        ] {
            let found = found(&[page("README.md", text)]);
            assert!(found.len() == 1 && found[0].contains(message), "{text}: {found:?}");
        }
        let found = found(&[page("README.md", ""), page("docs/one.md", "")]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("docs/one.md:1: "));
    }
}
