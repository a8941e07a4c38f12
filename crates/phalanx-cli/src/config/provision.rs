//! The autoscaling settings: how a control node starts and stops workers, and the limits on their number.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use phalanx::{Labels, NodeId, Resources, Role};

use super::settings::Reader;

/// The settings of one kind of workers on demand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Provision {
    pub(crate) provider: ProviderSettings,
    /// The kind's name below `provision.kinds`, or `None` for the kind that `[provision]` itself describes.
    pub(crate) name: Option<String>,
    /// The name prefix of provisioned workers.
    pub(crate) prefix: String,
    pub(crate) limits: Limits,
    pub(crate) resources: Resources,
    pub(crate) labels: Labels,
    /// Whether `advertise` is set.
    pub(crate) is_advertised: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProviderSettings {
    Programs(Programs),
    Slurm(SlurmSettings),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Programs {
    /// The program that starts the worker named in `PHALANX_NODE`.
    pub(crate) start: PathBuf,
    /// The program that stops the worker named in `PHALANX_NODE`.
    pub(crate) stop: PathBuf,
    /// The program that lists the machines.
    pub(crate) status: Option<PathBuf>,
    /// Whether `start` runs `phalanx worker`, and needs a join token.
    pub(crate) is_temporary: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlurmSettings {
    pub(crate) options: SlurmOptions,
    /// The absolute path of the directory for the join token and the logs.
    pub(crate) directory: PathBuf,
}

/// The options for `sbatch`. White space separates words unless it is in quotes, and nothing is expanded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlurmOptions {
    pub(crate) text: String,
    pub(crate) words: Vec<String>,
}

impl SlurmOptions {
    /// Returns the option that makes the other Slurm commands address the clusters to which `sbatch` submits.
    pub(crate) fn clusters(&self) -> Option<String> {
        let mut words = self.words.iter().map(String::as_str);
        let mut clusters = std::env::var("SBATCH_CLUSTERS").ok();
        while let Some(word) = words.next() {
            let value = match word {
                "-M" | "--cluster" | "--clusters" => words.next(),
                _ => ["-M", "--cluster=", "--clusters="].iter().find_map(|flag| word.strip_prefix(flag)),
            };
            clusters = value.map(str::to_owned).or(clusters);
        }
        clusters.map(|clusters| format!("--clusters={clusters}"))
    }
}

impl FromStr for SlurmOptions {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
        for character in text.chars().chain([' ']) {
            match (quote, character) {
                (None, '\'' | '"') => (quote, word) = (Some(character), word.or(Some(String::new()))),
                (None, _) if character.is_whitespace() => words.extend(word.take()),
                _ if quote == Some(character) => quote = None,
                _ => word.get_or_insert_default().push(character),
            }
        }
        let submits_nothing = ["--test-only", "--help", "-h", "--usage", "--version", "-V"];
        if quote.is_some() {
            Err("a quote is not closed")
        } else if words.is_empty() || words.iter().any(|word| submits_nothing.contains(&word.as_str())) {
            Err("give the sbatch options of a job, such as '--time 4:00:00 -c 32'")
        } else {
            Ok(Self { text: text.to_owned(), words })
        }
    }
}

/// The minimum and maximum number of provisioned workers, and how long one may be idle before it is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) min: usize,
    pub(crate) max: usize,
    pub(crate) idle: Duration,
}

/// An example of the suffix that follows the configured prefix in a provisioned worker's name. It is used to
/// check that the full names are not too long.
const SAMPLE_SUFFIX: &str = "-00000000";

const OPTIONS: &str = "provision.slurm.options";
const DIRECTORY: &str = "provision.slurm.directory";

/// Reads the kinds of workers on demand. By default, there are none.
pub(super) fn read(reader: &mut Reader<'_>, role: Role) -> Vec<Provision> {
    let mut kinds = Vec::from_iter(read_kind(reader, role, None));
    for (name, layers) in reader.layers.kinds() {
        let mut own = Reader { layers: &layers, errors: Vec::new() };
        match read_kind(&mut own, role, Some(name)) {
            Some(kind) => kinds.push(kind),
            None if own.errors.is_empty() => {
                own.add_error("cluster", format!("{OPTIONS}: missing: set it, or start and stop"))
            }
            None => {}
        }

        for mut error in own.errors {
            error.message = super::layers::in_kind(&error.message, name);
            reader.errors.push(error);
        }
    }
    kinds
}

/// Returns `None` if no provider is set.
fn read_kind(reader: &mut Reader<'_>, role: Role, name: Option<&str>) -> Option<Provision> {
    let (min, max) = (reader.one_or("provision.min", 0), reader.one_or("provision.max", 0));
    let idle = reader.duration("provision.idle");
    let prefix = reader.one_or("provision.prefix", String::new());
    let prefix = name.map_or_else(|| prefix.clone(), |name| format!("{prefix}.{name}"));
    let resources = reader.one("provision.resources").unwrap_or_default();
    let labels = reader.one("provision.labels").unwrap_or_default();

    let (key, provider) = match (read_programs(reader), read_slurm(reader, name)) {
        (Some(_), Some(_)) => {
            reader.add_error(OPTIONS, format!("{OPTIONS}: conflicts with provision.start; remove one"));
            return None;
        }
        (Some(programs), None) => ("provision.start", ProviderSettings::Programs(programs)),
        (None, slurm) => (OPTIONS, ProviderSettings::Slurm(slurm?)),
    };
    if role != Role::Control {
        reader
            .add_error(key, format!("{key}: only control nodes provision workers: set it on a control node"));
    }
    if min > max {
        reader.add_error("provision.min", format!("provision.min: {min} is more than provision.max ({max})"));
    }
    if NodeId::new(&format!("{prefix}{SAMPLE_SUFFIX}")).is_err() {
        let message = format!(
            "provision.prefix = {prefix:?}: use 1 to 50 of the characters a-z, A-Z, 0-9, '.', '_' and '-'"
        );
        reader.add_error("provision.prefix", message);
    }
    let is_advertised = reader.layers.given("advertise").is_some_and(|given| !given.values.is_empty());
    let name = name.map(str::to_owned);
    Some(Provision {
        provider,
        name,
        prefix,
        limits: Limits { min, max, idle },
        resources,
        labels,
        is_advertised,
    })
}

fn read_programs(reader: &mut Reader<'_>) -> Option<Programs> {
    let [start, stop, status]: [Option<PathBuf>; 3] =
        ["provision.start", "provision.stop", "provision.status"].map(|key| reader.one(key));
    let is_temporary = reader.one_or("provision.temporary", false);
    let (given, missing) = match (start, stop) {
        (Some(start), Some(stop)) => return Some(Programs { start, stop, status, is_temporary }),
        (Some(_), None) => ("provision.start", "provision.stop"),
        (None, Some(_)) => ("provision.stop", "provision.start"),
        (None, None) if status.is_some() => ("provision.status", "provision.start and provision.stop"),
        (None, None) if is_temporary => ("provision.temporary", "provision.start and provision.stop"),
        (None, None) => return None,
    };
    let reason = "because provisioned workers must be both started and stopped";
    reader.add_error(given, format!("{given}: requires {missing}, {reason}"));
    None
}

fn read_slurm(reader: &mut Reader<'_>, kind: Option<&str>) -> Option<SlurmSettings> {
    let directory: Option<PathBuf> = reader.one(DIRECTORY);
    let is_inherited = kind.is_some() || !reader.layers.kinds().is_empty();
    if directory.is_some() && reader.layers.given(OPTIONS).is_none() && !is_inherited {
        reader.add_error(DIRECTORY, format!("{DIRECTORY}: requires {OPTIONS}"));
    }
    let options = reader.one(OPTIONS)?;
    let directory = directory.or_else(|| Some(reader.one::<PathBuf>("data-dir")?.join("slurm")));
    let directory = directory.and_then(|directory| std::path::absolute(directory).ok());
    if directory.is_none() {
        reader.add_error(OPTIONS, format!("{OPTIONS}: requires data-dir or {DIRECTORY}"));
    }

    let mut directory = directory?;
    directory.extend(kind);
    Some(SlurmSettings { options, directory })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::key;
    use super::super::layers::{Layers, Origin};
    use super::super::settings::Settings;
    use super::*;

    fn read(values: &[(&str, &str)]) -> Result<Option<Provision>, String> {
        let mut layers = Layers::defaults();
        for (name, value) in [("cluster", "m")].iter().chain(values) {
            layers.set(key::find(name).unwrap(), vec![(*value).to_owned()], Origin::Flag);
        }
        let settings = Settings::read(&layers, Some(Path::new("/run")));
        settings.map(|settings| settings.provision.into_iter().next()).map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn slurm_options_are_split_without_expansion() {
        let options: SlurmOptions = r#" -c 2 --comment="it's $(id)" -C 'a|b' '' "#.parse().unwrap();
        assert_eq!(options.words, ["-c", "2", "--comment=it's $(id)", "-C", "a|b", ""]);
        assert!(read(&[(OPTIONS, "-C 'a")]).unwrap_err().contains("not closed"));
        assert!(read(&[(OPTIONS, "-c 2")]).unwrap_err().contains("requires data-dir"));
    }

    #[test]
    fn clusters_are_found_in_every_spelling() {
        for text in ["-M far", "-c 2 -Mfar", "--clusters far -c 2", "--clusters=far"] {
            assert_eq!(text.parse::<SlurmOptions>().unwrap().clusters().as_deref(), Some("--clusters=far"));
        }
    }

    #[test]
    fn further_kinds_have_their_own_keys_and_errors() {
        let read = |kinds: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let top =
                "cluster = 'm'\ndata-dir = '/d'\n[provision]\nslurm.options = '-c 2'\nmax = 3\nidle = '1m'";
            std::fs::write(&file, format!("{top}\n{kinds}")).unwrap();

            let mut layers = Layers::defaults();
            let settings = layers.read_file(file.path()).and_then(|()| Settings::read(&layers, None));
            settings.map(|settings| settings.provision).map_err(|errors| errors[0].message.clone())
        };

        let kinds =
            read("[provision.kinds.gpu]\nslurm.options = '-p gpu'\nresources = { gpu = 1 }\nlabels = 'a100'");
        let [_, gpu] = &kinds.unwrap()[..] else { panic!("there are two kinds") };
        assert_eq!(
            (&*gpu.prefix, gpu.limits),
            ("auto.gpu", Limits { min: 0, max: 10, idle: Duration::from_secs(60) })
        );
        assert_eq!((gpu.resources.get("gpu"), gpu.labels.to_string()), (Some(1.0), "a100".to_owned()));

        for (table, expected) in [
            ("[provision.kinds.gpu]\nmax = 1", "provision.kinds.gpu.slurm.options: missing"),
            ("[provision.kinds.gpu]\nstart = '/a'", "requires provision.kinds.gpu.stop"),
            ("[provision.kinds.gpu]\nmaxx = 1", "did you mean \"provision.kinds.gpu.max\""),
            ("[provision.kinds.gpu]\nprefix = 'x'", "are named after"),
            ("[provision.kinds.big-gpu]\nmax = 1", "letters, digits"),
            ("[provision.kinds]\ngpu = 1", "[provision.kinds.gpu]"),
        ] {
            let error = read(table).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn start_and_stop_are_sufficient_and_errors_name_the_problem() {
        assert_eq!(read(&[]), Ok(None));
        let both = [("provision.start", "/bin/a"), ("provision.stop", "/bin/b")];
        let provision = read(&both).unwrap().unwrap();
        let limits = Limits { min: 0, max: 10, idle: Duration::from_secs(600) };
        assert_eq!((provision.limits, provision.prefix.as_str()), (limits, "auto"));
        assert!(read(&both[..1]).unwrap_err().contains("requires provision.stop"));
        for (key, value, expected) in [
            ("role", "worker", "only control nodes"),
            ("provision.min", "11", "more than provision.max"),
            ("provision.prefix", "a/b", "use 1 to 50"),
        ] {
            let error = read(&[both[0], both[1], (key, value)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
