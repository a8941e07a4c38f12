//! `phalanx mqtt`: lists and manages MQTT clients.

mod access;
mod clients;

use clap::{Args, Subcommand};
use phalanx_operator::api::mqtt::{
    DescribeMqttClient, KickMqttClient, ListMqttClients, ReinstateMqtt, RevokeMqtt, ShowMqttPassword,
    ShowMqttUserPassword, user_name,
};
use phalanx_operator::api::topics::check_complete;

pub(super) use self::access::Import;
use self::access::{Account, List, Subject};
use self::clients::{description, table};
use crate::exit::Failure;
use crate::output::{FormatArguments, print, print_table};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
A control node accepts MQTT clients if its configuration sets mqtt, mqtt-tls or mqtt-websocket.
Example: phalanx mqtt ls")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the MQTT clients of all control nodes
    #[command(after_help = "Example: phalanx mqtt ls -o json")]
    Ls {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Show the details of a client
    #[command(after_help = "Example: phalanx mqtt show lamp-7")]
    Show(ClientArguments),
    /// Disconnect a client, or delete its session if it is not connected
    #[command(after_help = "Example: phalanx mqtt kick lamp-7")]
    Kick(ClientArguments),
    /// Print the password for a client ID or a user
    #[command(after_help = "\
The password is derived from the cluster's secret, so it is always the same and is valid on every control \
node.
Example: mosquitto_sub -i lamp-7 -u lamp-7 -P \"$(phalanx mqtt password lamp-7)\" -t 'clients/lamp-7/#'")]
    Password(PasswordArguments),
    /// Import, list and remove stored accounts
    #[command(subcommand, after_help = "Example: phalanx mqtt account import /etc/mosquitto/passwd")]
    Account(Account),
    /// Disconnect a client or user, delete its sessions, and refuse it from now on
    #[command(after_help = "Example: phalanx mqtt revoke lamp-7")]
    Revoke(Subject),
    /// Admit a revoked client or user again
    #[command(after_help = "Example: phalanx mqtt reinstate lamp-7")]
    Reinstate(Subject),
    /// List the revoked clients and users
    #[command(after_help = "Example: phalanx mqtt revocations")]
    Revocations(List),
}

/// The client or user whose password to print
#[derive(Debug, Args)]
struct PasswordArguments {
    /// MQTT client ID
    #[arg(required_unless_present = "user", conflicts_with = "user")]
    client: Option<String>,
    /// Print this user's password instead. Its clients can have any ID, and are listed as NAME:ID
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    user: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The client to operate on
#[derive(Debug, Args)]
struct ClientArguments {
    /// MQTT client ID
    client: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Ls { target, format } => {
                let list = target.invoke(ListMqttClients::default()).await?;
                format.print(&list, |list| print_table(&table(&list.clients)))?;
                Ok(check_complete(&list.silent)?)
            }
            Command::Show(ClientArguments { client, target, format }) => {
                let found = target.invoke(DescribeMqttClient { client }).await?;
                format.print(&found, |found| {
                    let sessions = found.sessions.iter().map(|session| description(&found.client, session));
                    print(&sessions.collect::<Vec<_>>().join("\n"))
                })?;
                Ok(check_complete(&found.silent)?)
            }
            Command::Kick(ClientArguments { client, target, format }) => {
                format.done(&target.invoke(KickMqttClient { client }).await?)
            }
            Command::Account(account) => account.run().await,
            Command::Revoke(subject) => subject.run(RevokeMqtt).await,
            Command::Reinstate(subject) => subject.run(ReinstateMqtt).await,
            Command::Revocations(list) => list.revocations().await,
            Command::Password(PasswordArguments { client, user, target, format }) => {
                let credentials = match user {
                    Some(user) => target.invoke(ShowMqttUserPassword { user }).await?,
                    None => target.invoke(ShowMqttPassword { client: client.unwrap_or_default() }).await?,
                };
                format.print(&credentials, |credentials| print(&format!("{}\n", credentials.password)))
            }
        }
    }
}
