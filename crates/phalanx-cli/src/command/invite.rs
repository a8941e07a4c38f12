//! `phalanx invite`: creates single-use invitation files for operators and workers, and join tokens.

use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroU32;
use std::path::Path;

use clap::{Args, Subcommand};
use phalanx::{Address, NodeId, OperatorRole};
use phalanx_operator::api::access::{
    InvitationView, InviteOperator, InviteWorker, InviteWorkers, invitation_lifetime, join_token_lifetime,
    permissions,
};
use phalanx_operator::api::{ApiOperation, Text};
use phalanx_operator::forms::{TimeSpan, add};
use serde_json::json;
use zeroize::Zeroizing;

use super::join_line::{Allowance, shell_word};
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::login::create;
use crate::output::{FormatArguments, print, print_unescaped};
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum Invite {
    /// Invite a person or a script to operate the cluster with a given role
    #[command(after_help = "\
Roles: read can view the cluster; logs can also read the output of tasks; run can also run work, limited to \
--classes if given; admin can do everything.
Example: phalanx invite operator night-shift --role run --classes process,driver.files --out invitation")]
    Operator(Operator),
    /// Invite a worker, which gets its own key so that no other worker can use its name
    #[command(after_help = "\
The worker's agent needs a data directory. It reads the cluster, its name and the control nodes' addresses \
from the invitation.
Example: phalanx invite worker camera-7 --out invitation
         phalanx agent --invitation-file invitation --data-dir /var/lib/phalanx")]
    Worker(Worker),
    /// Print a line that adds any machine as a worker, with a join token that admits several
    #[command(after_help = "\
Each worker gets its own key, and is named after its host. The token cannot take a name that is in use or \
revoked. `phalanx token ls` lists it, and `phalanx token revoke ID` revokes it.
Example: phalanx invite workers --systemd --count 20 --allow-programs ffmpeg")]
    Workers(Workers),
}

#[derive(Debug, Args)]
pub(crate) struct Workers {
    /// Time until the token expires, at most 24h, or 30d with --temporary
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    within: TimeSpan,
    /// Maximum number of workers that the token admits [default: no limit]
    #[arg(long, value_name = "NUMBER")]
    count: Option<NonZeroU32>,
    /// Control node address for the workers to connect to [default: the control nodes' advertised addresses]
    #[arg(long, value_name = "HOST:PORT")]
    reach: Vec<Address>,
    /// Write the token to this file instead of into the line, which keeps it out of `ps` and the shell's history
    #[arg(long, value_name = "FILE")]
    out: Option<LocalPath>,
    /// Print a line that installs a systemd service
    #[arg(long)]
    systemd: bool,
    /// Print a line for `phalanx worker`; a token that lasts over 24h admits only such workers
    #[arg(long, requires = "out", conflicts_with = "systemd")]
    temporary: bool,
    #[command(flatten)]
    allowance: Allowance,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Workers {
    async fn run(self) -> Result<(), Failure> {
        let Self { within, count, reach, out, systemd, temporary, mut allowance, target, format } = self;
        let validate = if temporary { join_token_lifetime } else { invitation_lifetime };
        validate(Some(Text(within))).map_err(|error| Failure::usage(format!("--{error}")))?;
        let is_stdout = out.as_deref() == Some(Path::new("-"));
        let file = out.filter(|_| !is_stdout).map(InvitationFile::create).transpose()?;
        let runs_as_user = temporary && allowance == Allowance::default();
        allowance.inherit_sharing(&target).await?;
        let request =
            InviteWorkers { within: Some(Text(within)), count, reach: reach.into_iter().map(Text).collect() };
        let InvitationView { invitation, name, until, .. } = target.invoke(request).await?;
        let token = Zeroizing::new(invitation);
        let mut summary = json!({"name": name, "until": until, "count": count});
        let line = match file {
            None if is_stdout => return print_unescaped(&format!("{}\n", *token)),
            None => {
                add(&mut summary, json!({"token": *token}));
                allowance.join_line(&token, systemd)
            }
            Some(file) => {
                let path = file.write(&Zeroizing::new(format!("{}\n", *token)))?;
                errln!("wrote a join token to {path}; copy the file to each machine");
                add(&mut summary, json!({"file": path}));
                let path = shell_word(&path);
                match temporary {
                    true if runs_as_user => format!("phalanx worker --as-me --join-file {path}"),
                    true => format!("{} --join-file {path}", allowance.appended_to("phalanx worker")),
                    false => allowance.join_line(&path, systemd),
                }
            }
        };
        add(&mut summary, json!({"command": line}));
        format.print(&summary, |_| {
            let explanation = match runs_as_user {
                true => {
                    format!(
                        "Keep the token secret for {within}. Because of --as-me, the cluster can run any program as \
                         the user who starts the worker."
                    )
                }
                false => allowance.explain_line(within, count),
            };
            errln!("{explanation}\nRun this on each machine:");
            print(&format!("{line}\n"))
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Operator {
    /// Name of the operator, as it will appear in the audit log
    name: NodeId,
    /// User who owns this login's work; several logins can be one user [default: as before, or NAME]
    #[arg(long)]
    user: Option<NodeId>,
    /// Role of the operator: read, logs, run or admin
    #[arg(long, alias = "may", value_name = "ROLE")]
    role: OperatorRole,
    /// Only allow running these job classes [default: all]
    #[arg(long, value_name = "CLASS", value_delimiter = ',')]
    classes: Vec<String>,
    /// End the login after this time, such as 90d [default: it renews itself whenever it is used]
    #[arg(long, value_name = "DURATION")]
    lifetime: Option<TimeSpan>,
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
    out: LocalPath,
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
            Self::Operator(Operator { name, user, role, classes, lifetime, options }) => {
                // Report invalid classes before creating the file.
                permissions(role, &classes)?;
                let recipient = format!("{name}, who runs `phalanx login FILE`");
                let (name, user, role) = (Text(name), user.map(Text), Text(role));
                options
                    .run(&recipient, |within, reach| InviteOperator {
                        name,
                        user,
                        role,
                        classes,
                        lifetime: lifetime.map(Text),
                        within,
                        reach,
                    })
                    .await
            }
            Self::Worker(Worker { name, options }) => {
                let recipient =
                    format!("the machine of {name}, for `phalanx init --join` or `agent --invitation-file`");
                options
                    .run(&recipient, |within, reach| InviteWorker { name: Text(name), within, reach })
                    .await
            }
            Self::Workers(workers) => workers.run().await,
        }
    }
}

/// A newly created invitation file, which is deleted on drop unless the invitation was written to it.
struct InvitationFile {
    file: File,
    path: LocalPath,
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

impl InvitationFile {
    fn create(path: LocalPath) -> Result<Self, Failure> {
        let file = create(&path).map_err(|error| {
            Failure::usage(format!(
                "cannot create {}: {error}; specify a file that does not exist yet",
                path.display()
            ))
        })?;
        Ok(Self { file, path, is_written: false })
    }

    /// Writes the invitation, and returns the file's path.
    fn write(mut self, text: &str) -> Result<String, Failure> {
        let path = self.path.display().to_string();
        self.file.write_all(text.as_bytes()).map_err(|error| Failure::failed(format!("{path}: {error}")))?;
        self.is_written = true;
        Ok(path)
    }
}

impl InvitationOptions {
    /// Creates the output file and then the invitation, and reports who to give it to.
    async fn run<O: ApiOperation<Response = InvitationView>>(
        self,
        recipient: &str,
        operation: impl FnOnce(Option<Text<TimeSpan>>, Vec<Text<Address>>) -> O,
    ) -> Result<(), Failure> {
        let within = Some(Text(self.within));
        invitation_lifetime(within).map_err(|error| Failure::usage(format!("--{error}")))?;
        let output_file =
            (self.out.as_os_str() != "-").then(|| InvitationFile::create(self.out)).transpose()?;
        let request = operation(within, self.reach.into_iter().map(Text).collect());
        let InvitationView { invitation, name, may, classes, until } = self.target.invoke(request).await?;
        let text = Zeroizing::new(invitation + "\n");
        let Some(output_file) = output_file else { return print_unescaped(&text) };
        let path = output_file.write(&text)?;
        errln!("wrote a single-use invitation to {path}, valid for {}; give it to {recipient}", self.within);
        let mut summary = json!({"name": name, "until": until, "file": path});
        if may.is_some() {
            add(&mut summary, json!({"may": may, "classes": classes}));
        }
        self.format.done(&summary)
    }
}
