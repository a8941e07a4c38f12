//! Injected bugs (mutants), which verify that the simulator detects real bugs.
//!
//! Mutants exist only in a build with `--cfg phalanx_planted`, where an environment variable enables at most
//! one. In every other build, [`planted!`](crate::planted) is the constant `false`.

use std::sync::OnceLock;

/// The environment variable that names the mutant to enable.
const MUTANT_ENV_VAR: &str = "PHALANX_PLANTED";

/// Returns whether the named mutant is enabled in this process. Only [`planted!`](crate::planted) calls this.
#[doc(hidden)]
#[must_use]
pub fn is_planted(name: &str) -> bool {
    static CHOSEN: OnceLock<Option<String>> = OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var(MUTANT_ENV_VAR).ok()).as_deref() == Some(name)
}

/// Evaluates to whether the named mutant is enabled. Always `false` unless built with
/// `--cfg phalanx_planted`.
#[doc(hidden)]
#[macro_export]
macro_rules! planted {
    ($name:literal) => {
        ::core::cfg!(phalanx_planted) && $crate::is_planted($name)
    };
}
