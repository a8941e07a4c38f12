//! Checks the links to tests in the top-level Markdown pages: the linked file must define the test that the
//! link text names.

use std::fs;
use std::path::Path;

use super::Violation;
use super::source::list_files;

/// Reports the links whose file does not define the named test.
pub(super) fn check(root: &Path) -> Result<Vec<Violation>, String> {
    let mut files = Vec::new();
    list_files(root, root, &mut files)?;
    let read = |path: &str| {
        fs::read_to_string(root.join(path)).map_err(|error| format!("cannot read {path}: {error}"))
    };
    let mut found = Vec::new();
    // Only top-level pages are checked, so their links are relative to the root.
    for page in files.iter().filter(|path| path.ends_with(".md") && !path.contains('/')) {
        for (line, text) in (1..).zip(read(page)?.lines()) {
            for (name, path) in source_links(text) {
                // The `pages` rule reports a missing file too.
                let is_defined = read(path).is_ok_and(|source| source.contains(&format!("fn {name}(")));
                if !is_defined {
                    let message = format!("{path} has no test {name}: link to the test that now covers this");
                    found.push(Violation { rule: "test-links", location: format!("{page}:{line}"), message });
                }
            }
        }
    }
    Ok(found)
}

/// Returns the text and target of each link in `line` whose text is inline code and whose target is a Rust
/// file.
fn source_links(line: &str) -> Vec<(&str, &str)> {
    let links = line.split("[`").skip(1);
    let links =
        links.filter_map(|rest| rest.split_once("`](")?.1.split_once(')').map(|(path, _)| (rest, path)));
    let with_names = links.filter_map(|(rest, path)| Some((rest.split_once('`')?.0, path)));
    with_names.filter(|(_, path)| path.ends_with(".rs")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_to_rust_files_are_extracted() {
        let line = "| a | [`b_c`](tests/d.rs), [`e`](f.md), [g](h.rs), [`i`](j/k.rs) |";
        assert_eq!(source_links(line), [("b_c", "tests/d.rs"), ("i", "j/k.rs")]);
    }

    #[test]
    fn link_to_a_renamed_test_is_reported() {
        let root = std::env::temp_dir().join(format!("phalanx-tidy-shown-{}", std::process::id()));
        fs::create_dir_all(&root).expect("the directory can be created");
        fs::write(root.join("a.rs"), "#[test]\nfn there() {}\n").expect("the source file can be written");
        fs::write(root.join("A.md"), "[`there`](a.rs)\n[`gone`](a.rs)\n").expect("the page can be written");
        let found = check(&root);
        fs::remove_dir_all(&root).expect("the directory can be removed");
        let locations: Vec<String> =
            found.expect("both files can be read").into_iter().map(|found| found.location).collect();
        assert_eq!(locations, ["A.md:2"]);
    }
}
