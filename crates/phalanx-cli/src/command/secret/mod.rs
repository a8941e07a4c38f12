//! `phalanx secret`: generates and rotates cluster secrets. No other command prints them.

mod file;

use std::path::PathBuf;

use clap::Subcommand;
use phalanx::{Secret, SystemEntropy};

use crate::credential::SecretText;
use crate::exit::Failure;
use crate::output::print;
use file::SecretsFile;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print a new cluster secret, or derive the worker credential from one
    Generate {
        /// Derive the worker credential, which cannot run a control node, from the secret in this file, or -
        /// for standard input
        #[arg(long, value_name = "FILE")]
        worker: Option<PathBuf>,
    },
    /// Start a rotation: add a new secret to the file, and keep the current one valid
    Rotate {
        /// File that contains the cluster's secret
        file: PathBuf,
    },
    /// Finish a rotation: remove the old secret from the file
    Retire {
        /// File that contains the cluster's secret
        file: PathBuf,
    },
}

impl Command {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Generate { worker } => generate(worker),
            Self::Rotate { file } => rotate(file),
            Self::Retire { file } => retire(file),
        }
    }
}

fn generate(worker: Option<PathBuf>) -> Result<(), Failure> {
    let text = match worker {
        None => Secret::generate(&SystemEntropy::new()).expose(),
        Some(from) => {
            let text = if from.as_os_str() == "-" {
                SecretText::from_stdin()?
            } else {
                SecretText::from_file(&from)?
            };
            if let Some(warning) = &text.warning {
                errln!("phalanx: {warning}");
            }
            text.secrets()?.worker_credentials().expose()
        }
    };
    print(&format!("{text}\n"))
}

fn rotate(path: PathBuf) -> Result<(), Failure> {
    let file = SecretsFile::open(path)?;
    let name = file.path().display().to_string();
    let secret = Secret::generate(&SystemEntropy::new());
    let secrets = file.secrets().with_new(secret).map_err(|error| {
        Failure::usage(format!("{name}: {error}: run `phalanx secret retire {name}` first"))
    })?;
    file.replace(&secrets)?;
    print(&format!(
        "\
{name}: added a new secret. Nodes that have this file accept both the new and the old secret.

1. Copy the file to each control node. The agent loads it within seconds; check with `phalanx status`.
2. Give each worker the new credential: `phalanx secret generate --worker {name}`.
3. Invite operators again, and replace HTTP tokens and MQTT passwords: they stop working with the old \
secret.
4. Then remove the old secret: `phalanx secret retire {name}`.
"
    ))
}

fn retire(path: PathBuf) -> Result<(), Failure> {
    let file = SecretsFile::open(path)?;
    let name = file.path().display().to_string();
    if file.secrets().older().is_none() {
        return Err(Failure::usage(format!("{name}: the file has no older secret to retire")));
    }
    file.replace(&file.secrets().without_older())?;
    print(&format!(
        "\
{name}: removed the old secret. Keep the line below the current secret: it preserves the cluster's ID.

1. Copy the file to each control node, which then gradually closes the links that the old secret \
authenticated.
2. Give each worker the new credential: `phalanx secret generate --worker {name}`.
"
    ))
}
