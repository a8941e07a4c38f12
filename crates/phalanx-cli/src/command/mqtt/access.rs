//! The commands for stored MQTT accounts and revocations, and the import of mosquitto's files.

use std::fs::File;
use std::io::{self, Read};

use clap::{Args, Subcommand};
use phalanx_operator::api::ApiOperation;
use phalanx_operator::api::mqtt::{
    ImportMqttAccounts, ListMqttAccounts, ListMqttRevocations, MQTT_FILE_BYTES_MAX, MqttSubject,
    RemoveMqttAccount,
};

use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{FormatArguments, Table, plural, print, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub(super) enum Account {
    /// List the stored accounts
    #[command(after_help = "Example: phalanx mqtt account ls")]
    Ls(List),
    /// Add or replace the accounts in a mosquitto password file
    #[command(after_help = "Example: phalanx mqtt account import /etc/mosquitto/passwd")]
    Import(Import),
    /// Remove an account, and disconnect the clients that used it
    #[command(after_help = "Example: phalanx mqtt account rm homeassistant")]
    Rm {
        /// User name
        name: String,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
}

#[derive(Debug, Args)]
pub(super) struct List {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
pub(crate) struct Import {
    /// The file to import, or - for standard input
    file: LocalPath,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The client or user to revoke or reinstate
#[derive(Debug, Args)]
pub(super) struct Subject {
    /// MQTT client ID, as `phalanx mqtt ls` shows it
    #[arg(required_unless_present = "user", conflicts_with = "user")]
    client: Option<String>,
    /// Apply to all clients of this user instead
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Account {
    pub(super) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Ls(List { target, format }) => {
                format.print(&target.invoke(ListMqttAccounts {}).await?, |accounts| {
                    let mut table = Table::new(&["USER", "HASH"]).key_columns(&["USER"]);
                    for account in accounts {
                        table.row([account.user.clone(), account.algorithm.clone()]);
                    }
                    print_table(&table)
                })
            }
            Self::Import(import) => {
                import.run(ImportMqttAccounts {}, |imported| plural(imported.users.len(), "account")).await
            }
            Self::Rm { name, target, format } => {
                format.done(&target.invoke(RemoveMqttAccount { user: name }).await?)
            }
        }
    }
}

impl List {
    pub(super) async fn revocations(self) -> Result<(), Failure> {
        self.format.print(&self.target.invoke(ListMqttRevocations {}).await?, |revocations| {
            let mut table = Table::new(&["KIND", "NAME"]).key_columns(&["KIND", "NAME"]);
            for revocation in revocations.iter().cloned() {
                let kind = if revocation.client.is_some() { "client" } else { "user" };
                table.row([kind.to_owned(), revocation.client.or(revocation.user).unwrap_or_default()]);
            }
            print_table(&table)
        })
    }
}

impl Import {
    /// Invokes `operation` with the file as its body. `count` describes what was imported.
    pub(crate) async fn run<O: ApiOperation>(
        self,
        operation: O,
        count: fn(&O::Response) -> String,
    ) -> Result<(), Failure> {
        let (limit, mut bytes, path) = (MQTT_FILE_BYTES_MAX as u64, Vec::new(), self.file.display());
        let read = match self.file.as_os_str() == "-" {
            true => io::stdin().lock().take(limit + 1).read_to_end(&mut bytes),
            false => File::open(&self.file).and_then(|file| file.take(limit + 1).read_to_end(&mut bytes)),
        };
        if read.map_err(|error| Failure::usage(format!("{path}: {error}")))? > MQTT_FILE_BYTES_MAX {
            return Err(Failure::usage(format!("{path} exceeds {}: split it", Size(limit))));
        }
        let imported = self.target.context().await?.with_body(bytes.into()).invoke(operation).await?;
        self.format.print(&imported, |imported| print(&format!("Imported {}.\n", count(imported))))
    }
}

impl Subject {
    pub(super) async fn run<O: ApiOperation>(self, operation: fn(MqttSubject) -> O) -> Result<(), Failure> {
        let Self { client, user, target, format } = self;
        format.done(&target.invoke(operation(MqttSubject { client, user })).await?)
    }
}
