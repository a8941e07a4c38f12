//! Parses the reason of `#[ignore = "…"]`, by which a test declares when it can run.
//!
//! A reason has a tier, a list of needs, or both: `slow: takes minutes; needs: root, faketime`. Plain `cargo test`
//! leaves out all such tests, and so passes on a machine that has only a compiler.

/// The kind of run that includes a test.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Tier {
    #[default]
    Standard,
    /// `cargo xtask test --full`.
    Slow,
    /// `cargo xtask test --extended`, with optimization.
    VerySlow,
    /// Measurements, generators and tests that are too large for any automatic run.
    ByHand,
    /// The entry point of a process that another test starts.
    Subprocess,
}

/// The conditions under which a test runs. The default is that of a test that is not ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) tier: Tier,
    /// The names of the programs and capabilities that the machine must have.
    pub(crate) needs: Vec<String>,
}

impl Conditions {
    pub(crate) fn parse(reason: &str) -> Result<Self, String> {
        let mut conditions = Self::default();
        for clause in reason.split("; ") {
            match clause.split_once(": ") {
                Some(("needs", names)) => conditions.needs = names.split(", ").map(str::to_owned).collect(),
                Some(("slow", _)) => conditions.tier = Tier::Slow,
                Some(("very slow", _)) => conditions.tier = Tier::VerySlow,
                Some(("by hand", _)) => conditions.tier = Tier::ByHand,
                Some(("subprocess", _)) => conditions.tier = Tier::Subprocess,
                _ => {
                    return Err(format!(
                        "the reason {reason:?} of #[ignore] does not say when the test runs; start it with \
                         `needs: `, `slow: `, `very slow: `, `by hand: ` or `subprocess: `"
                    ));
                }
            }
        }
        Ok(conditions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tier_and_needs_combine() {
        let needs = vec!["root".to_owned(), "network namespaces".to_owned()];
        assert_eq!(
            Conditions::parse("slow: takes minutes, or more; needs: root, network namespaces"),
            Ok(Conditions { tier: Tier::Slow, needs })
        );
        assert_eq!(Conditions::parse("needs: root").unwrap().tier, Tier::Standard);
    }

    #[test]
    fn reason_that_no_run_would_select_is_refused() {
        for reason in ["", "flaky", "needs root", "slow: takes minutes; need: root"] {
            assert!(Conditions::parse(reason).is_err(), "{reason}");
        }
    }
}
