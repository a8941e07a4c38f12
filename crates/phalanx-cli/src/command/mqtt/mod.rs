//! `phalanx mqtt`: lists and manages MQTT clients.

mod clients;

use clap::{Args, Subcommand};
use serde_json::json;

use self::clients::{HostedClient, description, session, table, view};
use super::controls::{Controls, topics_response};
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, json as forms, print, print_json, print_table};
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
}

/// The client or user whose password to print
#[derive(Debug, Args)]
struct PasswordArguments {
    /// MQTT client ID
    #[arg(required_unless_present = "user", conflicts_with = "user")]
    client: Option<String>,
    /// Print this user's password instead. Its clients must use an empty ID, or one that begins with NAME and
    /// a colon, such as board:hall
    #[arg(long, value_name = "NAME", value_parser = user)]
    user: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

fn user(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(':') {
        Err("use a name without a colon")
    } else {
        Ok(text.to_owned())
    }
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
            Command::Ls { target, format } => list(&target, format.output).await,
            Command::Show(arguments) => arguments.show().await,
            Command::Kick(arguments) => arguments.kick().await,
            Command::Password(arguments) => arguments.password().await,
        }
    }
}

async fn list(target: &Target, format: Format) -> Result<(), Failure> {
    let controls = Controls::connect(target).await?;
    let responses = controls.query(async |calls, node| calls.mqtt_clients_of(node).await).await?;
    let mut found: Vec<HostedClient<'_>> = responses
        .received
        .iter()
        .flat_map(|(node, clients)| clients.iter().map(move |client| (client, node)))
        .collect();
    found.sort_by_key(|(client, node)| (&client.id, *node));
    match format {
        Format::Json => {
            let clients: Vec<_> = found.iter().map(view).collect();
            print_json(&json!({"clients": clients, "silent": responses.unreachable()}))?;
        }
        Format::Table => print_table(&table(&found))?,
    }
    responses.check_complete()
}

impl ClientArguments {
    fn not_found(&self) -> Failure {
        let message = format!(
            "no control node has an MQTT client {:?}: run `phalanx mqtt ls` to list the clients",
            self.client
        );
        Failure::new(Exit::NotFound, message)
    }

    async fn show(self) -> Result<(), Failure> {
        let controls = Controls::connect(&self.target).await?;
        let responses =
            controls.query(async |calls, node| calls.mqtt_client_of(node, &self.client).await).await?;
        let found = responses.received.iter().filter_map(|(node, client)| Some((client.as_ref()?, node)));
        let found: Vec<HostedClient<'_>> = found.collect();
        if found.is_empty() {
            responses.check_complete()?;
            return Err(self.not_found());
        }
        match self.format.output {
            Format::Json => {
                let sessions: Vec<_> = found.iter().map(session).collect();
                print_json(
                    &json!({"client": self.client, "sessions": sessions, "silent": responses.unreachable()}),
                )?;
            }
            Format::Table => print(&found.iter().map(description).collect::<Vec<_>>().join("\n"))?,
        }
        responses.check_complete()
    }

    async fn kick(self) -> Result<(), Failure> {
        let controls = Controls::connect(&self.target).await?;
        let responses =
            controls.query(async |calls, node| calls.kick_mqtt_client_of(node, &self.client).await).await?;
        let nodes: Vec<&str> = responses
            .received
            .iter()
            .filter(|(_, was_found)| *was_found)
            .map(|(node, _)| node.as_str())
            .collect();
        responses.check_complete()?;
        if nodes.is_empty() {
            return Err(self.not_found());
        }
        forms::done(self.format.output, &json!({"client": self.client, "kicked": true, "nodes": nodes}))
    }
}

impl PasswordArguments {
    async fn password(self) -> Result<(), Failure> {
        let mut connected = self.target.connect().await?;
        let password = match (&self.client, &self.user) {
            (_, Some(user)) => connected.mqtt_user_password(user).await,
            (client, None) => connected.mqtt_password(client.as_deref().unwrap_or_default()).await,
        };
        let password = topics_response(&self.target, password).await?;
        match (self.format.output, self.user) {
            (Format::Table, _) => print(&format!("{password}\n")),
            (Format::Json, Some(user)) => print_json(&json!({"user": user, "password": password})),
            (Format::Json, None) => print_json(&json!({"client": self.client, "password": password})),
        }
    }
}
