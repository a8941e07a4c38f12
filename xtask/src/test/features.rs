//! The feature sets that each crate must compile with.

use std::collections::BTreeSet;

use crate::workspace::Package;

/// The features that pull in a compiler as a dependency. They are checked separately, because checking the
/// compiler takes longer than checking the rest of the crate.
const COMPILERS: &[&str] = &["wasm"];

/// A selection of a package's features to build with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FeatureSet {
    Default,
    None,
    /// All features except those in `COMPILERS`.
    Light,
    All,
}

impl FeatureSet {
    /// Returns the cargo arguments that select this set.
    pub(super) fn argument(self, package: &Package) -> String {
        match self {
            FeatureSet::Default => String::new(),
            FeatureSet::None => "--no-default-features".to_owned(),
            FeatureSet::Light => {
                let light: Vec<&str> =
                    all(package).into_iter().filter(|name| !COMPILERS.contains(name)).collect();
                format!("--features {}", light.join(","))
            }
            FeatureSet::All => "--all-features".to_owned(),
        }
    }
}

/// Returns the feature sets to check. Omits a set that equals the default features, so that nothing is built
/// twice.
pub(super) fn distinct_sets(package: &Package) -> Vec<FeatureSet> {
    let default = enabled_by_default(package);
    let mut sets = vec![FeatureSet::Default];
    if !default.is_empty() {
        sets.insert(0, FeatureSet::None);
    }
    if default != all(package) {
        sets.push(if brings_compiler(package) { FeatureSet::Light } else { FeatureSet::All });
    }
    sets
}

/// Returns whether the package has one of the features in `COMPILERS`. Only then does the feature set `Light`
/// differ from the feature set `All`.
pub(super) fn brings_compiler(package: &Package) -> bool {
    COMPILERS.iter().any(|name| package.features.contains_key(*name))
}

fn all(package: &Package) -> BTreeSet<&str> {
    package.features.keys().map(String::as_str).filter(|name| *name != "default").collect()
}

/// Returns the package's features that `default` enables, directly or indirectly.
fn enabled_by_default(package: &Package) -> BTreeSet<&str> {
    let mut enabled = BTreeSet::new();
    let mut to_visit = vec!["default"];
    while let Some(name) = to_visit.pop() {
        for implied in package.features.get(name).into_iter().flatten() {
            let is_own = package.features.contains_key(implied);
            if is_own && enabled.insert(implied.as_str()) {
                to_visit.push(implied);
            }
        }
    }
    enabled
}

#[cfg(test)]
mod tests {
    use super::FeatureSet::{All, Default, Light, None};
    use super::*;
    use crate::workspace::tests::package;

    fn with(features: &[(&str, &[&str])]) -> Package {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let features = features.iter().map(|(name, implied)| ((*name).to_owned(), owned(implied))).collect();
        Package { features, ..package("a", &[]) }
    }

    fn sets(features: &[(&str, &[&str])]) -> Vec<FeatureSet> {
        distinct_sets(&with(features))
    }

    #[test]
    fn crate_without_features_is_built_once() {
        assert_eq!(sets(&[]), [Default]);
        assert_eq!(sets(&[("default", &[])]), [Default]);
    }

    #[test]
    fn default_with_all_features_is_not_built_twice() {
        assert_eq!(sets(&[("default", &["x"]), ("x", &["dep:tokio", "y"]), ("y", &[])]), [None, Default]);
    }

    #[test]
    fn non_default_features_are_built_too() {
        assert_eq!(sets(&[("default", &["x"]), ("x", &[]), ("y", &["x"])]), [None, Default, All]);
        assert_eq!(sets(&[("x", &[])]), [Default, All]);
    }

    #[test]
    fn compiler_features_are_left_to_the_full_run() {
        let package = with(&[("default", &[]), ("files", &[]), ("kv", &[]), ("wasm", &[])]);
        assert_eq!(distinct_sets(&package), [Default, Light]);
        assert_eq!(Light.argument(&package), "--features files,kv");
        assert!(brings_compiler(&package));
    }
}
