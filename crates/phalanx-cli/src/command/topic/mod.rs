//! `phalanx topic`: publishes and subscribes to topics, and lists their subscribers and rules.

mod list;
mod message;
mod publish;
mod retained;
mod rules;
mod subscribe;
mod transfer;

use clap::{Args, Subcommand};

use crate::exit::Failure;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx topic sub 'plant/+/heat' & phalanx topic pub plant/7/heat 21.5")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Publish a message to a topic
    Pub(publish::Publish),
    /// Subscribe to topics: print retained messages, then new ones until interrupted
    Sub(subscribe::Subscribe),
    /// List subscribed topic filters and the message counters of each control node
    Ls(list::List),
    /// Print retained messages
    Retained(retained::Retained),
    /// Write retained messages to standard output as JSON Lines
    Export(transfer::Export),
    /// Publish the retained messages in an export, or copied from mosquitto
    Import(transfer::Import),
    /// List and change the topic access rules for MQTT clients and workers
    Rules(rules::Rules),
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Pub(publish) => publish.run().await,
            Command::Sub(subscribe) => subscribe.run().await,
            Command::Ls(list) => list.run().await,
            Command::Retained(retained) => retained.run().await,
            Command::Export(export) => export.run().await,
            Command::Import(import) => import.run().await,
            Command::Rules(rules) => rules.run().await,
        }
    }
}
