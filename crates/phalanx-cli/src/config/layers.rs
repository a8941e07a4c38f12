//! Merges the configuration layers. Flags override environment variables, which override the file.

use std::fmt;
use std::path::{Path, PathBuf};

use phalanx_base::saved_text;
use phalanx_base::sorted::SortedMap;

use super::ConfigError;
use super::key::{self, Count, KEYS, Key};
use super::resources;
use super::syntax::list;
use crate::size::Size;

/// Size limit of a configuration file, far above that of any real one.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The source of a configuration value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    Default,
    File(PathBuf),
    /// A systemd credential with this name.
    Credential(&'static str),
    Variable(String),
    /// The worker's invitation file.
    Invitation,
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Credential(name) => write!(f, "credential: {name}"),
            Self::Variable(name) => write!(f, "environment: {name}"),
            Self::Invitation => f.write_str("invitation"),
            Self::Flag => f.write_str("flag"),
        }
    }
}

/// The values of a configuration key, and their source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) values: Vec<String>,
    pub(crate) origin: Origin,
}

/// The merged configuration: for each key, the values from the last layer that set it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Layers {
    given: SortedMap<&'static str, Entry>,
    /// The keys of each table below [`KINDS`], under their names in `[provision]`.
    kinds: SortedMap<String, SortedMap<&'static str, Entry>>,
    /// The configuration file that was read last.
    pub(super) file: Option<PathBuf>,
    /// Warnings about environment variables that override the file, by key.
    overrides: SortedMap<&'static str, String>,
}

/// The table of further kinds of workers on demand. Only a file can have it.
const KINDS: &str = "provision.kinds";

/// The keys that a further kind takes from `[provision]`, unless it sets them.
const INHERITED_BY_KINDS: [&str; 3] = ["provision.idle", "provision.prefix", "provision.slurm.directory"];

/// The keys whose environment variables the CLI's client commands also read. A shell that is set up for those
/// commands may pass them to an agent by accident.
const SHARED_WITH_CLIENT: [&str; 3] = ["cluster", "socket", "secret-file"];

impl Layers {
    /// Returns a configuration that has only the default values.
    pub(crate) fn defaults() -> Self {
        let given = KEYS.iter().filter_map(|key| {
            let values = vec![key.default?.to_owned()];
            Some((key.name, Entry { values, origin: Origin::Default }))
        });
        Self { given: given.collect(), ..Self::default() }
    }

    /// Sets a key, and overrides any earlier layer.
    pub(crate) fn set(&mut self, key: &Key, values: Vec<String>, origin: Origin) {
        if let Some(key) = key::find(key.name) {
            // This layer takes precedence, so a warning about the environment variable no longer applies.
            self.overrides.remove(key.name);
            self.given.insert(key.name, Entry { values, origin });
        }
    }

    pub(crate) fn given(&self, name: &str) -> Option<&Entry> {
        self.given.get(name)
    }

    /// Returns a warning for each environment variable that is meant for the CLI's client commands, but also
    /// overrides a setting in the configuration file.
    pub(crate) fn overrides(&self) -> impl Iterator<Item = &str> {
        self.overrides.values().map(String::as_str)
    }

    /// Returns the keys whose values differ in `other`.
    pub(crate) fn changed(&self, other: &Self) -> Vec<&'static str> {
        let values = |layers: &Self, name| layers.given(name).map(|given| given.values.clone());
        let keys = KEYS.iter().map(|key| key.name).filter(|name| values(self, name) != values(other, name));
        keys.chain((self.kinds != other.kinds).then_some(KINDS)).collect()
    }

    /// Returns each further kind of workers, with a configuration in which its keys are those of `[provision]`.
    pub(super) fn kinds(&self) -> Vec<(&str, Self)> {
        let layers = |own: &SortedMap<&'static str, Entry>| {
            let is_shared =
                |name: &str| !name.starts_with("provision.") || INHERITED_BY_KINDS.contains(&name);
            let shared = self.given.iter().filter(|(name, _)| is_shared(name));

            let mut layers = Self::defaults();
            layers.given.extend(shared.chain(own).map(|(name, entry)| (*name, entry.clone())));
            layers
        };
        self.kinds.iter().map(|(name, own)| (name.as_str(), layers(own))).collect()
    }

    /// Returns the keys that the further kinds set, under their full names.
    pub(crate) fn kind_entries(&self) -> impl Iterator<Item = (String, &Entry)> {
        self.kinds
            .iter()
            .flat_map(|(kind, own)| own.iter().map(move |(name, entry)| (in_kind(name, kind), entry)))
    }

    fn read_kinds(&mut self, kinds: toml::Value, path: &Path) -> Result<(), String> {
        let malformed = || format!("{KINDS}: write each kind as a table, such as [{KINDS}.gpu]");
        let toml::Value::Table(kinds) = kinds else { return Err(malformed()) };

        for (kind, table) in kinds {
            // A hyphen ends the prefix of a worker's name.
            if kind.is_empty() || !kind.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
            {
                return Err(format!(
                    "{KINDS}: the name {kind:?} may have only ASCII letters, digits and '_'"
                ));
            }
            if !table.is_table() {
                return Err(malformed());
            }

            let own = self.kinds.entry(kind.clone()).or_default();
            for (name, value) in flatten(toml::Table::from_iter([("provision".to_owned(), table)])) {
                if name == "provision.prefix" {
                    return Err(format!(
                        "{KINDS}.{kind}.prefix: remove it; a kind's workers are named after provision.prefix and the kind"
                    ));
                }
                let key = find_key(&name).map_err(|problem| in_kind(&problem, &kind))?;
                let values = values(key, value).map_err(|problem| in_kind(&problem, &kind))?;
                own.insert(key.name, Entry { values, origin: Origin::File(path.to_owned()) });
            }
        }
        Ok(())
    }

    /// Reads a configuration file as a new layer.
    pub(crate) fn read_file(&mut self, path: &Path) -> Result<(), Vec<ConfigError>> {
        let invalid = |message: String| vec![ConfigError { source: path.display().to_string(), message }];
        let length = std::fs::metadata(path).map_err(|error| invalid(error.to_string()))?.len();
        if length > FILE_BYTES_MAX {
            return Err(invalid(format!("too large for a configuration file: {}", Size(length))));
        }
        let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
        let text = saved_text(&bytes).map_err(|error| invalid(error.to_string()))?;
        self.read_toml(&text, path)
    }

    fn read_toml(&mut self, text: &str, path: &Path) -> Result<(), Vec<ConfigError>> {
        let source = path.display().to_string();
        let table = phalanx_operator::api::jobs::toml_table(text)
            .map_err(|(line, message)| vec![ConfigError { source: format!("{source}:{line}"), message }])?;
        self.file = Some(path.to_owned());
        let mut errors = Vec::new();
        let entries = flatten(table);
        let is_set = |wanted: &str| entries.iter().any(|(name, _)| name == wanted);
        for key in KEYS.iter().filter(|key| is_set(key.name)) {
            if let Some(alias) = key.alias().filter(|alias| is_set(alias)) {
                let message =
                    format!("{alias:?} and {:?} are the same setting: remove one of them", key.name);
                errors.push(ConfigError { source: source.clone(), message });
            }
        }
        for (name, value) in entries {
            if name == KINDS {
                let problem = self.read_kinds(value, path).err();
                errors.extend(problem.map(|message| ConfigError { source: source.clone(), message }));
                continue;
            }
            match find_key(&name).and_then(|key| Ok((key, values(key, value)?))) {
                Ok((key, values)) => self.set(key, values, Origin::File(path.to_owned())),
                Err(message) => errors.push(ConfigError { source: source.clone(), message }),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Reads the environment variables as a new layer. List values are separated by spaces or commas.
    pub(crate) fn read_environment(&mut self, variable: impl Fn(&str) -> Option<String>) {
        for key in KEYS {
            let mut names = std::iter::once(key.name).chain(key.alias()).map(key::variable);
            let lookup = |name: String| Some((variable(&name).filter(|value| !value.is_empty())?, name));
            let Some((value, name)) = names.find_map(lookup) else { continue };
            let values = match key.count {
                Count::One => vec![value],
                Count::Many => list(key.value, &value),
            };
            let change = self.override_warning(key, &values);
            self.set(key, values, Origin::Variable(name));
            self.overrides.extend(change.map(|message| (key.name, message)));
        }
    }
}

impl Layers {
    /// Returns a warning if an environment variable overrides a key in the configuration file, and client
    /// commands read the same variable.
    fn override_warning(&self, key: &Key, values: &[String]) -> Option<String> {
        let file = self.file.as_ref().filter(|_| SHARED_WITH_CLIENT.contains(&key.name))?;
        let before = self.given(key.name).filter(|given| matches!(given.origin, Origin::File(_)));
        let is_changed = before.is_some_and(|before| before.values != values);
        let (variable, name, file) = (key.variable(), key.name, file.display());
        let message = format!(
            "{variable}, which client commands also read, overrides {name} in {file}: unset it unless \
             this is intended"
        );
        is_changed.then_some(message)
    }
}

/// Replaces the keys of `[provision]` in a text with those of a further kind.
pub(super) fn in_kind(text: &str, kind: &str) -> String {
    text.replace("provision.", &format!("{KINDS}.{kind}."))
}

/// Flattens a TOML table into dotted key names and their values. A nested table is expanded only if its name
/// is the prefix of a known key.
fn flatten(table: toml::Table) -> Vec<(String, toml::Value)> {
    let mut found = Vec::new();
    // The parser limits how deeply tables can nest.
    let mut pending: Vec<(String, toml::Value)> = table.into_iter().rev().collect();
    while let Some((name, value)) = pending.pop() {
        let has_prefix = |key: &Key| key.name.strip_prefix(&name).is_some_and(|rest| rest.starts_with('.'));
        match value {
            toml::Value::Table(inner) if KEYS.iter().any(has_prefix) => {
                let inside = inner.into_iter().rev().map(|(inner, value)| (format!("{name}.{inner}"), value));
                pending.extend(inside);
            }
            value => found.push((name, value)),
        }
    }
    found
}

fn find_key(name: &str) -> Result<&'static Key, String> {
    if let Some(key) = key::find(name) {
        return Ok(key);
    }
    if matches!(name, "secret" | "password" | "worker-credential") {
        return Err(format!(
            "{name:?} must not be stored in the configuration file, which others may read: use \
             \"secret-file\", or set PHALANX_SECRET"
        ));
    }
    let names = KEYS.iter().map(|key| key.name).chain(KEYS.iter().filter_map(Key::alias));
    let nearest = key::nearest(name, names).unwrap_or_default();
    Err(format!("unknown key {name:?}: did you mean {nearest:?}?"))
}

/// Converts a key's TOML value, a scalar or an array, into strings.
fn values(key: &Key, value: toml::Value) -> Result<Vec<String>, String> {
    match (key.count, value) {
        (Count::Many, toml::Value::Array(values)) => {
            values.into_iter().map(|value| text(key, value)).collect()
        }
        (Count::One, toml::Value::Array(values)) if key.value == "LABELS" => {
            let labels: Result<Vec<_>, _> = values.into_iter().map(|value| text(key, value)).collect();
            Ok(vec![labels?.join(",")])
        }
        (_, toml::Value::Table(table)) if key.value == "RESOURCES" => Ok(vec![resources::text_of(&table)?]),
        (_, value) => Ok(vec![text(key, value)?]),
    }
}

fn text(key: &Key, value: toml::Value) -> Result<String, String> {
    match value {
        toml::Value::String(text) => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Boolean(flag) if key.value == "BOOL" => Ok(flag.to_string()),
        value => {
            let expected = match key.count {
                Count::One => "a string",
                Count::Many => "a list of strings",
            };
            Err(format!("{:?} has type {}: expected {expected}", key.name, value.type_str()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Result<Layers, Vec<ConfigError>> {
        let mut layers = Layers::defaults();
        layers.read_toml(text, Path::new("p.toml"))?;
        Ok(layers)
    }

    fn error_text(text: &str) -> String {
        file(text).unwrap_err().iter().map(ConfigError::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn directory_is_an_alias_of_folder() {
        let mut layers = Layers::defaults();
        layers.read_toml("[drivers.data]\ndirectory = \"/a\"\n", Path::new("p.toml")).unwrap();
        layers.read_environment(|name| (name == "PHALANX_DRIVERS_WASM_DIRECTORY").then(|| "/b".to_owned()));
        assert_eq!(layers.given("drivers.data.folder").unwrap().values, ["/a"]);
        assert_eq!(layers.given("drivers.wasm.folder").unwrap().values, ["/b"]);
        assert!(error_text("[drivers.data]\ndirectory = '/a'\nfolder = '/b'").contains("the same setting"));
        assert!(error_text("[drivers.data]\ndirectry = '/a'").contains("mean \"drivers.data.directory\""));
    }

    #[test]
    fn later_layers_override_earlier_ones() {
        let mut layers = file("cluster = \"a\"\nweight = 2\nzone = \"z\"\n").unwrap();
        layers.read_environment(|name| match name {
            "PHALANX_CLUSTER" => Some("b".to_owned()),
            "PHALANX_DISCOVER" => Some(" x:1  y:2 ".to_owned()),
            "PHALANX_ZONE" => Some(String::new()),
            _ => None,
        });
        layers.set(key::find("weight").unwrap(), vec!["3".to_owned()], Origin::Flag);
        let value = |name| layers.given(name).map(|given| (given.values.join("|"), given.origin.to_string()));
        let entry = |value: &str, from: &str| Some((value.to_owned(), from.to_owned()));
        assert_eq!(value("cluster"), entry("b", "environment: PHALANX_CLUSTER"));
        assert_eq!(value("discover"), entry("x:1|y:2", "environment: PHALANX_DISCOVER"));
        assert_eq!(value("zone"), entry("z", "p.toml"));
        assert_eq!(value("weight"), entry("3", "flag"));
        assert_eq!(value("preset"), entry("lan", "default"));
        assert_eq!(value("listen"), None);
    }

    #[test]
    fn errors_name_the_key_and_never_quote_a_secret() {
        assert_eq!(error_text("clustr = \"a\""), "p.toml: unknown key \"clustr\": did you mean \"cluster\"?");
        assert!(error_text("secret = \"hush\"").contains("secret-file"));
        assert!(!error_text("secret = \"hush\"").contains("hush"));
        let broken = error_text("cluster = \"a\"\nsecret-file = hush");
        assert!(broken.starts_with("p.toml:2: ") && !broken.contains("hush"), "{broken}");
        assert!(error_text("zone = [\"a\"]").contains("expected a string"));
        assert!(error_text("discover = { a = 1 }").contains("a list of strings"));
        assert_eq!(error_text("a = 1\nb = 2").lines().count(), 2, "all errors are reported together");
        let inside = error_text("[drivers.kv]\nkey-max = 2");
        assert!(inside.contains("\"drivers.kv.key-max\": did you mean \"drivers.kv.keys-max\"?"), "{inside}");
        assert!(error_text("[driver.kv]\nenabled = true").contains("unknown key \"driver\""));
        assert!(error_text("[drivers]\nkv = true").contains("unknown key \"drivers.kv\""));
        assert!(error_text("drivers = 1").contains("unknown key \"drivers\""));
        assert!(error_text("cluster = true").contains("expected a string"));
    }

    #[test]
    fn tables_are_flattened_to_dotted_keys() {
        let layers = file("cluster = \"m\"\n[drivers.kv]\nenabled = true\nkeys-max = 7\n[drivers.files]\nread = [\"a=/a\"]\n").unwrap();
        let value = |name| layers.given(name).map(|given| given.values.join("|"));
        assert_eq!(value("drivers.kv.enabled").as_deref(), Some("true"));
        assert_eq!(value("drivers.kv.keys-max").as_deref(), Some("7"));
        assert_eq!(value("drivers.files.read").as_deref(), Some("a=/a"));
    }

    #[test]
    fn client_variable_that_overrides_the_file_produces_a_warning() {
        let overrides = |text: &str, variable: &str, value: &str| {
            let mut layers = file(text).unwrap();
            layers.read_environment(|name| (name == variable).then(|| value.to_owned()));
            layers.overrides().collect::<String>()
        };
        let result = overrides("cluster = \"a\"", "PHALANX_CLUSTER", "b");
        assert!(
            result.starts_with("PHALANX_CLUSTER, ") && result.contains("cluster in p.toml: unset it"),
            "{result}"
        );
        assert!(overrides("socket = \"/a\"", "PHALANX_SOCKET", "/b").contains("socket in p.toml"));
        for (text, variable, value) in [
            ("cluster = \"a\"", "PHALANX_CLUSTER", "a"),
            ("cluster = \"a\"", "PHALANX_SOCKET", "/b"),
            ("zone = \"a\"", "PHALANX_CLUSTER", "a"),
            ("zone = \"a\"", "PHALANX_ZONE", "b"),
        ] {
            assert_eq!(overrides(text, variable, value), "", "{variable}");
        }
        let mut without = Layers::defaults();
        without.read_environment(|name| (name == "PHALANX_SOCKET").then(|| "/b".to_owned()));
        assert_eq!(without.overrides().next(), None, "there is no file");
        let mut result = file("cluster = \"a\"").unwrap();
        result.read_environment(|name| (name == "PHALANX_CLUSTER").then(|| "b".to_owned()));
        result.set(key::find("cluster").unwrap(), vec!["c".to_owned()], Origin::Flag);
        assert_eq!(result.overrides().next(), None, "the flag takes precedence");
    }

    #[test]
    fn single_item_list_needs_no_brackets() {
        for text in ["discover = \"a:1\"", "discover = [\"a:1\"]"] {
            assert_eq!(file(text).unwrap().given("discover").unwrap().values, ["a:1"]);
        }
    }
}
