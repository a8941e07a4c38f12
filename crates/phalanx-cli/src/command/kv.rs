//! `phalanx kv`: the commands for a worker's key-value store.

use bytes::Bytes;
use clap::{Args, Subcommand};
use phalanx::NodeId;
use phalanx_drivers::kv::{Condition, KvClient, Listed, VALUE_BYTES_CEILING, Version};
use serde_json::{Value, json};

use crate::command::input::read_payload;
use crate::exit::{Exit, Failure};
use crate::output::{
    Format, FormatArguments, RawArguments, Table, json as forms, print_json, print_table, print_value,
};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "The worker's configuration must enable the store: drivers.kv.enabled = true.
Example: phalanx kv put camera-7 mode night && phalanx kv get camera-7 mode")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the value of a key
    Get(Get),
    /// Set the value of a key
    Put(Put),
    /// Remove a key
    Rm(Remove),
    /// List keys
    Ls(List),
}

#[derive(Debug, Args)]
struct Get {
    /// Name of the worker
    node: NodeId,
    /// Key to read
    key: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx kv put camera-7 mode night --if-absent")]
struct Put {
    /// Name of the worker
    node: NodeId,
    /// Key to set
    key: String,
    /// Value as text, or - to read from standard input
    value: String,
    #[command(flatten)]
    condition: ConditionArguments,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
struct Remove {
    /// Name of the worker
    node: NodeId,
    /// Key to remove
    key: String,
    /// Only remove the key if it has this version, as shown by `kv get -o json`
    #[arg(long, value_name = "VERSION", value_parser = version)]
    if_version: Option<Version>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
struct List {
    /// Name of the worker
    node: NodeId,
    /// Only list keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The conditions under which `kv put` sets a key.
#[derive(Debug, Args)]
struct ConditionArguments {
    /// Only set the key if it does not exist
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Only set the key if it has this version, as shown by `kv get -o json`
    #[arg(long, value_name = "VERSION", value_parser = version)]
    if_version: Option<Version>,
}

impl ConditionArguments {
    fn condition(&self) -> Condition {
        match self.if_version {
            Some(version) => Condition::Is(version),
            None if self.if_absent => Condition::Absent,
            None => Condition::Always,
        }
    }
}

/// Formats a version in full, so that it can be parsed again. Its `Display` format is abbreviated.
fn format_version(version: Version) -> String {
    format!("{:016x}.{}", version.life, version.number)
}

fn version(text: &str) -> Result<Version, &'static str> {
    let invalid = "invalid version: copy it from `phalanx kv get -o json`";
    let (life, number) = text.split_once('.').ok_or(invalid)?;
    let life = u64::from_str_radix(life, 16).map_err(|_| invalid)?;
    Ok(Version { life, number: number.parse().map_err(|_| invalid)? })
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Get(get) => get.run().await,
            Command::Put(put) => put.run().await,
            Command::Rm(remove) => remove.run().await,
            Command::Ls(list) => list.run().await,
        }
    }
}

async fn client(target: &Target, node: &NodeId) -> Result<KvClient, Failure> {
    Ok(KvClient::new(target.calls().await?.worker(node)))
}

fn key_not_found(node: &NodeId, key: &str) -> Failure {
    Failure::new(
        Exit::NotFound,
        format!("{node} has no key {key:?}: run `phalanx kv ls {node}` to list its keys"),
    )
}

/// Returns a value as JSON: always in hexadecimal, and also as text if it is valid UTF-8.
fn value(bytes: &Bytes) -> Value {
    json!({"value": std::str::from_utf8(bytes).ok(), "value_hex": forms::hex(bytes)})
}

impl Get {
    async fn run(self) -> Result<(), Failure> {
        let found = client(&self.target, &self.node).await?.get(&self.key).await?;
        let found = found.ok_or_else(|| key_not_found(&self.node, &self.key))?;
        match self.format.output {
            Format::Json => {
                let mut view = value(&found.value);
                forms::add(&mut view, json!({"key": self.key, "version": format_version(found.version)}));
                print_json(&view)
            }
            Format::Table => print_value(&found.value, self.raw),
        }
    }
}

impl Put {
    async fn run(self) -> Result<(), Failure> {
        let value = read_payload(self.value, VALUE_BYTES_CEILING as u64)?.map_err(|message| {
            Failure::failed(format!("{message} for a value: send it as a file instead"))
        })?;
        let client = client(&self.target, &self.node).await?;
        let version = client.put_if(&self.key, value, self.condition.condition()).await?;
        match self.format.output {
            Format::Json => print_json(&json!({"key": self.key, "version": format_version(version)})),
            Format::Table => Ok(()),
        }
    }
}

impl Remove {
    async fn run(self) -> Result<(), Failure> {
        let condition = self.if_version.map_or(Condition::Always, Condition::Is);
        if !client(&self.target, &self.node).await?.delete(&self.key, condition).await? {
            return Err(key_not_found(&self.node, &self.key));
        }
        match self.format.output {
            Format::Json => print_json(&json!({"key": self.key, "removed": true})),
            Format::Table => Ok(()),
        }
    }
}

impl List {
    async fn run(self) -> Result<(), Failure> {
        let client = client(&self.target, &self.node).await?;
        let mut keys: Vec<Listed> = Vec::new();
        loop {
            let page = client.list(&self.prefix, keys.last().map(|last| last.key.as_str())).await?;
            let has_more = page.more && !page.keys.is_empty();
            keys.extend(page.keys);
            if !has_more {
                break;
            }
        }
        match self.format.output {
            Format::Json => print_json(&keys.iter().map(listed).collect()),
            Format::Table => print_table(&table(&keys)),
        }
    }
}

fn listed(listed: &Listed) -> Value {
    json!({"key": listed.key, "version": format_version(listed.version), "value_bytes": listed.value_bytes})
}

fn table(keys: &[Listed]) -> Table {
    let mut table = Table::new(&["KEY", "VERSION", "SIZE"]).key_columns(&["KEY", "VERSION"]);
    for listed in keys {
        table.row([listed.key.clone(), format_version(listed.version), Size(listed.value_bytes).to_string()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: Version = Version { life: 0xfeed_0000_0000_0001, number: 12 };

    #[test]
    fn printed_version_parses_back() {
        assert_eq!(version(&format_version(VERSION)), Ok(VERSION));
        for wrong in ["", "12", "x.1", "1.x", "1.2.3"] {
            assert!(version(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn keys_are_listed() {
        let keys = [
            Listed { key: "mode".into(), version: VERSION, value_bytes: 5 },
            Listed { key: "\u{1b}[2J".into(), version: VERSION, value_bytes: 65_536 },
        ];
        insta::assert_snapshot!(table(&keys).render(false));
        insta::assert_snapshot!(format!("{:#}", keys.iter().map(listed).collect::<Value>()));
        insta::assert_snapshot!(table(&keys).at_widths());
    }
}
