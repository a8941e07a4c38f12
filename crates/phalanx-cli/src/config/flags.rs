//! The command-line flags of the configuration, generated from the list of keys.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

use super::key::{Count, KEYS};
use super::layers::{Layers, Origin};
use crate::local_path::LocalPath;

/// The command-line arguments that specify an agent's configuration.
#[derive(Debug, Args)]
pub(crate) struct ConfigArguments {
    /// Configuration file in TOML. Each key can also be set as a flag, or as an environment variable
    /// PHALANX_KEY_NAME
    #[arg(long, value_name = "PATH", env = "PHALANX_CONFIG", hide_env_values = true)]
    pub(crate) config: Option<LocalPath>,
    #[command(flatten)]
    pub(crate) flags: Flags,
}

impl ConfigArguments {
    /// Returns arguments that set these keys, and ignore all other sources. A list's key is repeated.
    pub(crate) fn only(keys: &[(&str, String)]) -> Self {
        let values = |name| keys.iter().filter(move |(key, _)| *key == name).map(|(_, value)| value.clone());
        let all = KEYS.iter().map(|key| values(key.name).collect::<Vec<_>>()).enumerate();
        Self { config: None, flags: Flags(all.filter(|(_, values)| !values.is_empty()).collect(), true) }
    }
}

/// The values given as flags, each with the index of its key in `KEYS`, and whether they replace all other layers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Flags(Vec<(usize, Vec<String>)>, bool);

impl Flags {
    pub(crate) fn apply_to(&self, layers: &mut Layers) {
        if self.1 {
            *layers = Layers::defaults();
        }
        for (key, values) in &self.0 {
            layers.set(&KEYS[*key], values.clone(), Origin::Flag);
        }
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        KEYS.iter().fold(command, |command, key| {
            let help = match key.default {
                Some(default) => format!("{} [default: {default}]", key.help),
                None => key.help.to_owned(),
            };
            let action = match key.count {
                Count::One => ArgAction::Set,
                Count::Many => ArgAction::Append,
            };
            let mut flag = Arg::new(key.name)
                .long(key.name)
                .value_name(key.value)
                .help(help)
                .action(action)
                .aliases(key.alias());
            if key.value == "BOOL" {
                // A boolean flag without a value means `true`.
                flag = flag.num_args(0..=1).default_missing_value("true");
            }
            command.arg(flag.help_heading(key.heading()))
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        let given = |name| matches.get_many::<String>(name).map(|values| values.cloned().collect());
        let all = KEYS.iter().enumerate().filter_map(|(at, key)| Some((at, given(key.name)?)));
        self.0 = all.collect();
        Ok(())
    }
}
