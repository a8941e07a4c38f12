//! `phalanx secret`: generates and rotates cluster secrets. No other command prints them.

mod file;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use phalanx::{Credential, Secret, SystemEntropy};
use phalanx_operator::api::access::{ListCertificates, ListTokens, fingerprint};
use phalanx_operator::api::vault::ListSecrets;
use tokio::time::timeout;

use crate::credential::SecretText;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{plural, print};
use crate::target::Target;
use file::SecretsFile;

/// How long `secret retire` waits for a node to list the credentials.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print a new cluster secret, or derive the worker credential from one
    Generate {
        /// Derive the worker credential, which cannot run a control node, from the secret in this file, or -
        /// for standard input
        #[arg(long, value_name = "FILE")]
        worker: Option<LocalPath>,
    },
    /// Start a rotation: add a new secret to the file, and keep the current one valid
    Rotate {
        /// File that contains the cluster's secret
        file: LocalPath,
    },
    /// Finish a rotation: remove the old secret from the file
    Retire {
        /// File that contains the cluster's secret
        file: LocalPath,
        /// Only list the credentials that would stop working, and leave the file unchanged
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        target: Target,
    },
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Generate { worker } => generate(worker.map(Into::into)),
            Self::Rotate { file } => rotate(file.into()),
            Self::Retire { file, dry_run, target } => retire(file.into(), dry_run, &target).await,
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
4. Then remove the old secret: `phalanx secret retire {name}`. With --dry-run, it lists who would be locked \
out.
"
    ))
}

/// Describes the valid credentials that `older` has signed, or may have signed.
async fn dependents(target: &Target, older: &Secret) -> Result<Vec<String>, Failure> {
    let (cx, older) = (target.context().await?, fingerprint(&Credential::from(older).present_public()));
    let certificates = cx.invoke(ListCertificates {}).await?.into_iter().filter(|it| it.state == "valid");
    let certificates = certificates.filter_map(|it| match it.signed_by {
        Some(secret) => (secret == older).then(|| format!("certificate of {}", it.name)),
        None => Some(format!("certificate of {}, unless it was issued during this rotation", it.name)),
    });
    let others = cx.invoke(ListTokens { all: false }).await?.into_iter().filter(|it| it.signed_by == older);
    Ok(certificates.chain(others.map(|it| format!("{} {} of {}", it.kind, it.id, it.name))).collect())
}

/// Fails if the vault has a value that only `older` can decrypt, because the file may be its last copy.
async fn check_vault(target: &Target, older: &Secret, current: &Secret) -> Result<(), Failure> {
    let [older, current] = [older, current].map(|it| fingerprint(&Credential::from(it).present_public()));
    let Ok(Ok(secrets)) = timeout(LIST_TIMEOUT, target.invoke(ListSecrets {})).await else {
        errln!("phalanx: cannot check the vault; if the cluster uses it, keep a copy of the old secret");
        return Ok(());
    };
    match secrets.iter().find(|it| it.encrypted_for.contains(&older) && !it.encrypted_for.contains(&current))
    {
        None => Ok(()),
        Some(secret) => Err(Failure::failed(format!(
            "nothing was changed, because only the old secret can decrypt {} in the vault: copy this file to every \
             control node, check that `phalanx state` shows a leader, and retry",
            secret.name
        ))),
    }
}

async fn retire(path: PathBuf, dry_run: bool, target: &Target) -> Result<(), Failure> {
    let file = SecretsFile::open(path)?;
    let name = file.path().display().to_string();
    let Some(older) = file.secrets().older() else {
        return Err(Failure::usage(format!("{name}: the file has no older secret to retire")));
    };
    let listed = timeout(LIST_TIMEOUT, dependents(target, older)).await;
    let listed = listed.unwrap_or_else(|_| Err(Failure::failed("the node did not reply in time")));
    if let Some(dependents) = listed.as_ref().ok().filter(|dependents| !dependents.is_empty()) {
        errln!("phalanx: retiring the old secret locks out these credentials; issue new ones:");
        dependents.iter().for_each(|dependent| errln!("  {dependent}"));
    }
    check_vault(target, older, file.secrets().present()).await?;
    if dry_run {
        return print(&format!(
            "{name}: unchanged; {} would be locked out\n",
            plural(listed?.len(), "credential")
        ));
    }
    let unchecked = listed.err().map(|error| format!("\nCannot check who is locked out: {error}\n"));
    let unchecked = unchecked.unwrap_or_default();
    file.replace(&file.secrets().without_older())?;
    print(&format!(
        "\
{name}: removed the old secret. Keep the line below the current secret: it preserves the cluster's ID.

1. Copy the file to each control node, which then gradually closes the links that the old secret \
authenticated.
2. Give each worker the new credential: `phalanx secret generate --worker {name}`.
{unchecked}"
    ))
}
