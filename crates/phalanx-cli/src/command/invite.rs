//! `phalanx invite`: creates single-use invitation files for operators and workers.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use phalanx::{Address, Certificates, Login, NodeId, OperatorRole, Permissions};
use phalanx_operator::Client;
use phalanx_operator::forms::TimeSpan;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::certificate::{explain_unsupported, role_and_classes};
use crate::exit::Failure;
use crate::login::create;
use crate::output::{FormatArguments, json as forms, print_unescaped};
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum Invite {
    /// Invite a person or a script to operate the cluster with a given role
    #[command(after_help = "\
Roles: read can view the cluster; run can also run work, limited to --classes if given; admin can do \
everything.
Example: phalanx invite operator night-shift --role run --classes process,driver.files --out invitation")]
    Operator(Operator),
    /// Invite a worker, which gets its own key so that no other worker can use its name
    #[command(after_help = "\
The worker's agent needs a data directory. It reads the cluster, its name and the control nodes' addresses \
from the invitation.
Example: phalanx invite worker camera-7 --out invitation
         phalanx agent --invitation-file invitation --data-dir /var/lib/phalanx")]
    Worker(Worker),
}

#[derive(Debug, Args)]
pub(crate) struct Operator {
    /// Name of the operator, as it will appear in the audit log
    name: NodeId,
    /// Role of the operator: read, run or admin
    #[arg(long = "role", alias = "may", value_name = "ROLE")]
    may: OperatorRole,
    /// Only allow running these job classes [default: all]
    #[arg(long, value_name = "CLASS", value_delimiter = ',')]
    classes: Vec<String>,
    #[command(flatten)]
    options: InvitationOptions,
}

#[derive(Debug, Args)]
pub(crate) struct Worker {
    /// Name of the worker
    name: NodeId,
    #[command(flatten)]
    options: InvitationOptions,
}

/// The options that operator and worker invitations share.
#[derive(Debug, Args)]
struct InvitationOptions {
    /// File to write the invitation to, or - for standard output
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Time until the invitation expires if it is not used, at most 24h
    #[arg(long, value_name = "DURATION", default_value = "15m")]
    within: TimeSpan,
    /// Control node address for the invitee to connect to [default: the control nodes' advertised addresses]
    #[arg(long, value_name = "HOST:PORT")]
    reach: Vec<Address>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Invite {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Operator(operator) => operator.run().await,
            Self::Worker(worker) => worker.run().await,
        }
    }
}

impl Operator {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, may, classes, options } = self;
        let permissions = match &classes[..] {
            [] => Permissions::new(may),
            classes => Permissions::for_classes(may, classes).map_err(Failure::usage)?,
        };
        let (mut client, lifetime, output_file) = options.prepare().await?;
        let invitation =
            client.invite(name.clone(), permissions, lifetime).await.map_err(explain_unsupported)?;
        let recipient = format!("{name}, who runs `phalanx login FILE`");
        let (may, classes) = role_and_classes(invitation.passport().rights.as_ref());
        let about = json!({"name": name.as_str(), "may": may, "classes": classes});
        options.finish(output_file, invitation, &recipient, about)
    }
}

impl Worker {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, options } = self;
        let (mut client, lifetime, output_file) = options.prepare().await?;
        let invitation = client.invite_worker(name.clone(), lifetime).await.map_err(explain_unsupported)?;
        let recipient = format!("the machine of {name}, whose agent reads it with --invitation-file");
        options.finish(output_file, invitation, &recipient, json!({"name": name.as_str()}))
    }
}

/// A newly created invitation file, which is deleted on drop unless the invitation was written to it.
struct InvitationFile {
    file: File,
    path: PathBuf,
    is_written: bool,
}

impl Drop for InvitationFile {
    fn drop(&mut self) {
        if !self.is_written {
            // Best effort: at worst, an empty file is left behind.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl InvitationOptions {
    /// Validates the options, creates the output file, and connects to the cluster.
    async fn prepare(&self) -> Result<(Client, Duration, Option<InvitationFile>), Failure> {
        let lifetime = Duration::from(self.within);
        if lifetime.is_zero() || lifetime > Certificates::INVITATION_LIFE_MAX {
            return Err(Failure::usage(format!("--within {}: must be between 1s and 24h", self.within)));
        }
        let output_file = match self.out == Path::new("-") {
            true => None,
            false => {
                let create_error = |error| {
                    Failure::usage(format!(
                        "cannot create {}: {error}; specify a file that does not exist yet",
                        self.out.display()
                    ))
                };
                Some(InvitationFile {
                    file: create(&self.out).map_err(create_error)?,
                    path: self.out.clone(),
                    is_written: false,
                })
            }
        };
        Ok((self.target.connect().await?, lifetime, output_file))
    }

    /// Writes the invitation, and tells the user who to give it to.
    fn finish(
        self,
        output_file: Option<InvitationFile>,
        invitation: Login,
        recipient: &str,
        mut summary: Value,
    ) -> Result<(), Failure> {
        let until = forms::time(invitation.passport().until_unix_ms);
        let invitation = if self.reach.is_empty() { invitation } else { invitation.reached_at(self.reach) };
        let text = Zeroizing::new(invitation.expose() + "\n");
        let Some(mut output_file) = output_file else { return print_unescaped(&text) };
        let path = output_file.path.display().to_string();
        output_file
            .file
            .write_all(text.as_bytes())
            .map_err(|error| Failure::failed(format!("{path}: {error}")))?;
        output_file.is_written = true;
        errln!("wrote a single-use invitation to {path}, valid for {}; give it to {recipient}", self.within);
        summary["until"] = until.into();
        summary["file"] = path.into();
        forms::done(self.format.output, &summary)
    }
}
