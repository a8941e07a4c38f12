//! Checks that only the routes and the model ask a spec where its files are, so that a new kind of location needs no
//! change elsewhere.

use super::Violation;
use super::lexer::occurrences;
use super::source::Sources;

const WORDS: &[&str] = &["in_place()", "is_in_place", "s3_input", "s3_output", "whole_files"];

const OWNERS: &[&str] = &["crates/phalanx-batch/src/routes/", "crates/phalanx-batch/src/model/"];

/// Reports the uses of [`WORDS`] outside tests and [`OWNERS`].
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    let mut found = Vec::new();
    for file in sources.released().filter(|file| !OWNERS.iter().any(|owner| file.path.starts_with(owner))) {
        for word in WORDS {
            for at in occurrences(&file.code, word).filter(|at| !file.is_test(*at)) {
                let message = format!("`{word}` names a route: ask `Spec::route` or `Content::location`");
                found.push(file.violation("routes", at, message));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    #[test]
    fn only_routes_and_the_model_name_a_route() {
        let files = [
            ("crates/phalanx-batch/src/routes/a.rs", "spec.in_place();"),
            (
                "crates/phalanx-batch/src/engine/a.rs",
                "self.check_in_place();\nspec.in_place();\nspec.s3_input();",
            ),
        ];
        assert_eq!(
            locations(&check(&sources(&files))),
            ["crates/phalanx-batch/src/engine/a.rs:2", "crates/phalanx-batch/src/engine/a.rs:3"]
        );
    }
}
