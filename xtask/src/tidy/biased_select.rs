//! Checks that every `select!` is `biased`, so that it polls its branches in source order.
//!
//! Without `biased`, `select!` picks a branch at random. No seed controls that choice, and it hides
//! starvation bugs.

use super::Violation;
use super::lexer::{name_at, occurrences};
use super::source::{Source, Sources};

/// Reports each `select!` in `crates/*/src`, including tests, that does not start with `biased`.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    sources.released().flat_map(check_file).collect()
}

fn check_file(file: &Source) -> Vec<Violation> {
    let unbiased =
        occurrences(&file.code, "select").filter(|at| is_unbiased(&file.code[at + "select".len()..]));
    let message = "`select!` without `biased;`: add it first, and order the branches by priority";
    unbiased.map(|at| file.violation("biased-select", at, message.to_owned())).collect()
}

/// Returns whether `rest`, the code after the word `select`, is a macro call that does not start with
/// `biased`.
fn is_unbiased(rest: &str) -> bool {
    let Some(arguments) = rest.strip_prefix('!') else { return false };
    let Some(first) = arguments.trim_start().strip_prefix(['{', '(', '[']) else { return false };
    name_at(first, 0).map(|name| &first[name]) != Some("biased")
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    #[test]
    fn unbiased_select_is_reported() {
        let text = "fn f() {\n tokio::select! {\n // biased;\n a = b() => {} } }";
        assert_eq!(locations(&check(&sources(&[("crates/a/src/l.rs", text)]))), ["crates/a/src/l.rs:2"]);
    }

    #[test]
    fn biased_and_other_selects_pass() {
        let text =
            "fn f() { tokio::select! {\n // why\n biased;\n a = b() => {} } ring.select(1); select_all(x) }";
        assert!(check(&sources(&[("crates/a/src/l.rs", text)])).is_empty());
    }
}
