//! The directory and the environment variables that an item takes over from its worker.

use phalanx_base::extensions::Extension;
use phalanx_base::planted;
use serde::{Deserialize, Serialize};

/// The variables with which programs, libraries and settings are found. A trailing `*` matches any suffix.
///
/// They only work together: a program from one `PATH` would otherwise load the libraries of another installation.
const SEARCH_PATHS: [&str; 7] = [
    "PATH HOME",
    "LD_LIBRARY_PATH LIBRARY_PATH CPATH C_INCLUDE_PATH CPLUS_INCLUDE_PATH PKG_CONFIG_PATH",
    "PYTHONPATH PYTHONHOME PYTHONUSERBASE PYTHONNOUSERSITE VIRTUAL_ENV CONDA_PREFIX CONDA_DEFAULT_ENV",
    "MODULEPATH MODULESHOME LOADEDMODULES _LMFILES_ EBROOT* EBPYTHONPREFIXES",
    "R_HOME R_LIBS R_LIBS_SITE R_LIBS_USER",
    "PERL5LIB PERLLIB",
    "JAVA_HOME CLASSPATH",
];

/// A group of environment variables that are passed on or withheld together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VariableGroup {
    /// `PATH`, `HOME`, and the paths of libraries.
    SearchPaths,
    /// The locale and the time zone.
    Locale,
    /// All other variables.
    Other,
}

impl VariableGroup {
    /// Returns the group of the variable `name`.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let is_match = |known: &str| known.strip_suffix('*').map_or(known == name, |it| name.starts_with(it));
        let rows = if planted!("path-without-libraries") { &SEARCH_PATHS[..1] } else { &SEARCH_PATHS };

        if rows.iter().flat_map(|row| row.split(' ')).any(is_match) {
            Self::SearchPaths
        } else if matches!(name, "TZ" | "LANG" | "LANGUAGE") || name.starts_with("LC_") {
            Self::Locale
        } else {
            Self::Other
        }
    }
}

/// The parts of a worker's own context that the items of a batch may inherit, as far as the worker offers them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    /// The current directory. Otherwise items start in a fresh one, unless their command names a directory.
    pub directory: bool,
    /// The umask. Otherwise it is 022.
    pub umask: bool,
    /// The variables of [`VariableGroup::SearchPaths`].
    pub search_paths: bool,
    /// The variables of [`VariableGroup::Locale`].
    pub locale: bool,
    /// The variables of [`VariableGroup::Other`].
    pub other_variables: bool,
}

/// A field of the batch's spec.
impl Extension for Inheritance {
    const TAG: u16 = 27;
    const IS_CRITICAL: bool = false;
}

impl Inheritance {
    /// The setting of a batch that restricts nothing.
    pub const ALL: Self =
        Self { directory: true, umask: true, search_paths: true, locale: true, other_variables: true };

    /// Returns whether items inherit the environment variable `name`.
    #[must_use]
    pub fn includes(self, name: &str) -> bool {
        match VariableGroup::of(name) {
            VariableGroup::SearchPaths => self.search_paths,
            VariableGroup::Locale => self.locale,
            VariableGroup::Other => self.other_variables,
        }
    }
}
