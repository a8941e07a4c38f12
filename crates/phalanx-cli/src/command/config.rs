//! `phalanx config`: validates and shows an agent's configuration without starting a node.

use std::env;

use clap::Subcommand;
use serde_json::{Map, json};

use crate::agent;
use crate::config::{ConfigArguments, Entry, KEYS, Layers, misspelled_variables};
use crate::credential::CredentialSource;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, print_json, print_table};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Validate a configuration without starting the node
    Check(ConfigArguments),
    /// Show every key with its value and source; secrets are not shown
    Show {
        #[command(flatten)]
        config: Box<ConfigArguments>,
        #[command(flatten)]
        format: FormatArguments,
    },
}

impl Command {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Check(config) => check(&config),
            Self::Show { config, format } => show(&config.layers()?, format.output),
        }
    }
}

fn check(config: &ConfigArguments) -> Result<(), Failure> {
    let settings = config.settings()?;
    let explain = |failure| settings.relative_paths.explain(failure);
    let (credential, warning) = CredentialSource::of(&settings).read().map_err(explain)?;
    agent::check(&settings).map_err(explain)?;
    let variables = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let drivers = settings.drivers.warnings(credential.has_secret());
    let warnings = settings.warnings.iter().cloned();
    for warning in warnings.chain(warning).chain(drivers).chain(misspelled_variables(variables)) {
        errln!("phalanx: {warning}");
    }
    errln!("the configuration for a {} node in cluster {} is valid", settings.role, settings.cluster);
    Ok(())
}

/// Returns every key with its value, if it has one.
fn entries(layers: &Layers) -> impl Iterator<Item = (String, Option<&Entry>)> {
    let keys = KEYS.iter().map(|key| (key.name.to_owned(), layers.given(key.name)));
    keys.chain(layers.kind_entries().map(|(name, entry)| (name, Some(entry))))
}

fn show(layers: &Layers, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => {
            let mut all = Map::new();
            for (name, entry) in entries(layers) {
                let value = match entry {
                    Some(given) => json!({"values": given.values, "from": given.origin.to_string()}),
                    None => json!({"values": [], "from": null}),
                };
                all.insert(name, value);
            }
            print_json(&all)
        }
        Format::Table => print_table(&table(layers)),
    }
}

fn table(layers: &Layers) -> Table {
    let mut table = Table::new(&["KEY", "VALUE", "SOURCE"]).key_columns(&["KEY"]).reason_columns(&["VALUE"]);
    for (name, entry) in entries(layers) {
        let (value, from) = match entry {
            Some(given) => (given.values.join(" "), given.origin.to_string()),
            None => Default::default(),
        };
        table.row([name, value, from]);
    }
    table
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_key_is_shown_with_its_source() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("phalanx.toml");
        std::fs::write(&path, "cluster = \"media\"\nweight = 2\n").unwrap();
        let mut layers = Layers::defaults();
        layers.read_file(&path).unwrap();
        layers.read_environment(|name| {
            (name == "PHALANX_DISCOVER").then(|| "phalanx://a phalanx://b".to_owned())
        });
        let shown = table(&layers).render(false);
        insta::assert_snapshot!(shown.replace(path.to_str().unwrap(), "FILE"));
        assert!(layers.read_file(Path::new("absent.toml")).is_err());
    }
}
