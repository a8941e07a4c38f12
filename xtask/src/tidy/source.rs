//! Loads the project's Rust files once, with the information that the rules need about each.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};

use super::Violation;
use super::lexer::blank_comments_and_literals;
use super::test_code::{module_files, test_regions};

/// The top-level directories that contain Rust code.
const DIRECTORIES: &[&str] = &["crates", "examples", "fuzz", "tests", "xtask"];

/// The names of directories that tools generate, which are skipped.
const GENERATED: &[&str] = &["target", "corpus", "__pycache__"];

/// The directory in which the fuzzer saves failing inputs. Its name is also that of a module.
const FUZZ_ARTIFACTS: &str = "fuzz/artifacts";

/// All Rust files of the project, sorted by path.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) files: Vec<Source>,
}

/// One Rust file.
#[derive(Debug)]
pub(super) struct Source {
    /// The path relative to the workspace root, with forward slashes.
    pub(super) path: String,
    /// The file's unmodified content.
    pub(super) text: String,
    /// The content with comments and literals blanked. Offsets are the same as in `text`.
    pub(super) code: String,
    /// The byte ranges that are compiled only for tests.
    tests: Vec<Range<usize>>,
    /// The byte offsets of the newlines.
    line_ends: Vec<usize>,
}

impl Sources {
    /// Reads the Rust files of the workspace at `root`.
    pub(super) fn load(root: &Path) -> Result<Self, String> {
        let mut paths = Vec::new();
        for &directory in DIRECTORIES {
            list_files(root, &root.join(directory), &mut paths)?;
        }
        let rust = paths.into_iter().filter(|path| path.ends_with(".rs"));
        let files: Result<Vec<_>, String> = rust
            .map(|path| {
                let text = fs::read_to_string(root.join(&path))
                    .map_err(|error| format!("cannot read {path}: {error}"))?;
                Ok((path, text))
            })
            .collect();
        Ok(Self::from_texts(files?))
    }

    /// Creates the sources from pairs of path and content.
    pub(super) fn from_texts(files: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut files: Vec<Source> = files.into_iter().map(|(path, text)| Source::new(path, text)).collect();
        let test_files = test_files(&files);
        for file in &mut files {
            let in_tests_directory =
                !file.is_released() && file.path.split('/').any(|segment| segment == "tests");
            if in_tests_directory || test_files.contains(&file.path) {
                file.tests = std::iter::once(0..file.text.len()).collect();
            }
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Self { files }
    }

    /// Returns the released code: the files in `crates/*/src`.
    pub(super) fn released(&self) -> impl Iterator<Item = &Source> {
        self.files.iter().filter(|file| file.is_released())
    }
}

impl Source {
    fn new(path: String, text: String) -> Self {
        let code = blank_comments_and_literals(&text);
        let tests = test_regions(&code);
        let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
        Self { path, text, code, tests, line_ends }
    }

    /// Returns whether the file is in `crates/*/src`.
    pub(super) fn is_released(&self) -> bool {
        let mut segments = self.path.split('/');
        segments.next() == Some("crates") && segments.nth(1) == Some("src")
    }

    /// Returns whether the code at offset `at` is compiled only for tests.
    pub(super) fn is_test(&self, at: usize) -> bool {
        self.tests.iter().any(|region| region.contains(&at))
    }

    /// Returns whether the whole file is compiled only for tests.
    pub(super) fn is_test_file(&self) -> bool {
        self.tests.first().is_some_and(|region| *region == (0..self.text.len()))
    }

    /// Returns the 1-based number of the line that contains offset `at`.
    pub(super) fn line(&self, at: usize) -> usize {
        1 + self.line_ends.partition_point(|end| *end < at)
    }

    /// Creates a violation of `rule` at offset `at` of this file.
    pub(super) fn violation(&self, rule: &'static str, at: usize, message: String) -> Violation {
        Violation { rule, location: format!("{}:{}", self.path, self.line(at)), message }
    }
}

/// Appends the paths of all files under `directory` to `paths`, relative to `root`. Skips generated
/// directories and most hidden ones. A missing `directory` is not an error.
pub(super) fn list_files(root: &Path, directory: &Path, paths: &mut Vec<String>) -> Result<(), String> {
    let read_error = |error| format!("cannot read {}: {error}", directory.display());
    if !directory.exists() {
        return Ok(());
    }
    let mut entries: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir(directory).map_err(read_error)? {
        entries.push(entry.map_err(read_error)?.path());
    }
    entries.sort();
    for path in entries {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        if name == ".git" {
            // Skip `.git` even if it is a file, as in a linked worktree, where it contains a local path.
            continue;
        }
        if path.is_dir() {
            let hidden =
                name.starts_with('.') && !matches!(name.as_str(), ".cargo" | ".ci" | ".config" | ".github");
            let is_generated = GENERATED.contains(&name.as_str()) || path.ends_with(FUZZ_ARTIFACTS);
            if !hidden && !path.is_symlink() && !is_generated {
                list_files(root, &path, paths)?;
            }
        } else {
            paths.push(path.strip_prefix(root).unwrap_or(&path).to_string_lossy().replace('\\', "/"));
        }
    }
    Ok(())
}

/// Returns the files of test modules: those declared only for tests, and their submodules.
fn test_files(files: &[Source]) -> BTreeSet<String> {
    let by_path: BTreeMap<&str, &Source> = files.iter().map(|file| (file.path.as_str(), file)).collect();
    let mut found = BTreeSet::new();
    let mut to_visit: Vec<(&Source, bool)> = files.iter().map(|file| (file, false)).collect();
    while let Some((file, is_test_file)) = to_visit.pop() {
        for module in module_files(&file.text, &file.code, &file.tests) {
            if !(is_test_file || module.for_tests) {
                continue;
            }
            let candidates = module_paths(&file.path, &module.name, module.path.as_deref());
            for target in candidates.iter().filter_map(|path| by_path.get(path.as_str())) {
                if found.insert(target.path.clone()) {
                    to_visit.push((target, true));
                }
            }
        }
    }
    found
}

/// Returns the candidate file paths of the module `name`, which the file `declaring` declares. `path` is the
/// value of its `#[path]` attribute, if any.
fn module_paths(declaring: &str, name: &str, path: Option<&str>) -> Vec<String> {
    let file = Path::new(declaring);
    let directory = file.parent().unwrap_or(Path::new(""));
    if let Some(path) = path {
        return vec![normalized(&directory.join(path))];
    }
    let stem = file.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    let base = if matches!(stem.as_str(), "mod" | "lib" | "main") {
        directory.to_path_buf()
    } else {
        directory.join(stem)
    };
    vec![normalized(&base.join(format!("{name}.rs"))), normalized(&base.join(name).join("mod.rs"))]
}

/// Returns `path` with `.` and `..` resolved, and with forward slashes.
fn normalized(path: &Path) -> String {
    let mut segments: Vec<String> = Vec::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(segments.pop()),
            Component::CurDir => {}
            other => segments.push(other.as_os_str().to_string_lossy().into_owned()),
        }
    }
    segments.join("/")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Creates sources from pairs of path and content.
    pub(in crate::tidy) fn sources(files: &[(&str, &str)]) -> Sources {
        Sources::from_texts(files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())))
    }

    /// Returns the locations of `violations`.
    pub(in crate::tidy) fn locations(violations: &[Violation]) -> Vec<&str> {
        violations.iter().map(|violation| violation.location.as_str()).collect()
    }

    fn test_files_of(files: &[(&str, &str)]) -> Vec<String> {
        let sources = sources(files);
        sources.files.iter().filter(|file| file.is_test_file()).map(|file| file.path.clone()).collect()
    }

    #[test]
    fn modules_of_test_modules_are_test_code() {
        let found = test_files_of(&[
            ("crates/a/src/lib.rs", "#[cfg(test)]\n#[path = \"../testing/kit.rs\"]\nmod kit;\nmod link;"),
            ("crates/a/src/link/mod.rs", "#[cfg(test)]\nmod checks;\nmod other;"),
            ("crates/a/src/link/checks.rs", "mod deep;"),
            ("crates/a/src/link/checks/deep.rs", "fn f() {}"),
            ("crates/a/src/link/other.rs", "fn f() {}"),
            ("crates/a/testing/kit.rs", "fn f() {}"),
            ("crates/a/tests/real.rs", "fn f() {}"),
        ]);
        assert_eq!(
            found,
            [
                "crates/a/src/link/checks.rs",
                "crates/a/src/link/checks/deep.rs",
                "crates/a/testing/kit.rs",
                "crates/a/tests/real.rs"
            ]
        );
    }

    #[test]
    fn released_code_is_in_the_src_directory_of_a_crate() {
        let sources = sources(&[
            ("crates/a/src/x/y.rs", ""),
            ("crates/a/examples/e.rs", ""),
            ("crates/a/tests/src/t.rs", ""),
            ("xtask/src/main.rs", ""),
        ]);
        let released: Vec<&str> = sources.released().map(|file| file.path.as_str()).collect();
        assert_eq!(released, ["crates/a/src/x/y.rs"]);
    }

    #[test]
    fn lines_count_from_one() {
        let sources = sources(&[("crates/a/src/lib.rs", "a\nb\nc")]);
        assert_eq!(sources.files[0].line(0), 1);
        assert_eq!(sources.files[0].line(4), 3);
    }

    #[test]
    fn generated_and_hidden_directories_are_skipped() {
        let root = tempfile::tempdir().expect("a temporary directory can be created");
        for directory in ["crates/a/src", "crates/a/target/debug", "crates/.hidden", "fuzz/corpus/x"] {
            fs::create_dir_all(root.path().join(directory)).expect("the directory can be created");
            fs::write(root.path().join(directory).join("f.rs"), "//! text").expect("the file can be written");
        }
        fs::write(root.path().join("crates/.git"), "gitdir: elsewhere").expect("the file can be written");
        let mut listed = Vec::new();
        list_files(root.path(), root.path(), &mut listed).expect("the files can be listed");
        assert_eq!(listed, ["crates/a/src/f.rs"]);
        let sources = Sources::load(root.path()).expect("the files can be read");
        let paths: Vec<&str> = sources.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, ["crates/a/src/f.rs"]);
    }
}
