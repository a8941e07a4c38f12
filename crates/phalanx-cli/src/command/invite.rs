//! `phalanx invite`: creates single-use invitation files for operators and workers.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use phalanx::{Address, Login, NodeId, Passports, Right, Rights};
use phalanx_operator::Client;
use phalanx_operator::forms::TimeSpan;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::passport::{of_older, told};
use crate::exit::Failure;
use crate::login::create;
use crate::output::{FormatArguments, json as forms, print_own};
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
    #[arg(long, value_name = "ROLE")]
    may: Right,
    /// Only allow running these job classes [default: all]
    #[arg(long, value_name = "CLASS", value_delimiter = ',')]
    classes: Vec<String>,
    #[command(flatten)]
    paper: Paper,
}

#[derive(Debug, Args)]
pub(crate) struct Worker {
    /// Name of the worker
    name: NodeId,
    #[command(flatten)]
    paper: Paper,
}

/// The options that operator and worker invitations share.
#[derive(Debug, Args)]
struct Paper {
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
        let Self { name, may, classes, paper } = self;
        let rights = match &classes[..] {
            [] => Rights::new(may),
            classes => Rights::for_classes(may, classes).map_err(Failure::usage)?,
        };
        let (mut client, life, sheet) = paper.begin().await?;
        let invitation = client.invite(name.clone(), rights, life).await.map_err(of_older)?;
        let use_it = format!("{name}, who runs `phalanx login FILE`");
        let (may, classes) = told(invitation.passport().rights.as_ref());
        let about = json!({"name": name.as_str(), "may": may, "classes": classes});
        paper.end(sheet, invitation, &use_it, about)
    }
}

impl Worker {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, paper } = self;
        let (mut client, life, sheet) = paper.begin().await?;
        let invitation = client.invite_worker(name.clone(), life).await.map_err(of_older)?;
        let use_it = format!("the machine of {name}, whose agent reads it with --invitation-file");
        paper.end(sheet, invitation, &use_it, json!({"name": name.as_str()}))
    }
}

/// A newly created invitation file, which is deleted on drop unless the invitation was written to it.
struct Sheet {
    file: File,
    path: PathBuf,
    is_written: bool,
}

impl Drop for Sheet {
    fn drop(&mut self) {
        if !self.is_written {
            // Best effort: at worst, an empty file is left behind.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Paper {
    /// Validates the options, creates the output file, and connects to the cluster.
    async fn begin(&self) -> Result<(Client, Duration, Option<Sheet>), Failure> {
        let life = Duration::from(self.within);
        if life.is_zero() || life > Passports::INVITATION_LIFE_MAX {
            return Err(Failure::usage(format!("--within {}: must be between 1s and 24h", self.within)));
        }
        let sheet = match self.out == Path::new("-") {
            true => None,
            false => {
                let taken = |error| {
                    Failure::usage(format!(
                        "cannot create {}: {error}; specify a file that does not exist yet",
                        self.out.display()
                    ))
                };
                Some(Sheet {
                    file: create(&self.out).map_err(taken)?,
                    path: self.out.clone(),
                    is_written: false,
                })
            }
        };
        Ok((self.target.connect().await?, life, sheet))
    }

    /// Writes the invitation, and tells the user who to give it to.
    fn end(
        self,
        sheet: Option<Sheet>,
        invitation: Login,
        for_whom: &str,
        mut about: Value,
    ) -> Result<(), Failure> {
        let until = forms::time(invitation.passport().until_unix_ms);
        let invitation = if self.reach.is_empty() { invitation } else { invitation.reached_at(self.reach) };
        let text = Zeroizing::new(invitation.expose() + "\n");
        let Some(mut sheet) = sheet else { return print_own(&text) };
        let path = sheet.path.display().to_string();
        sheet.file.write_all(text.as_bytes()).map_err(|error| Failure::failed(format!("{path}: {error}")))?;
        sheet.is_written = true;
        say!("wrote a single-use invitation to {path}, valid for {}; give it to {for_whom}", self.within);
        about["until"] = until.into();
        about["file"] = path.into();
        forms::done(self.format.output, &about)
    }
}
