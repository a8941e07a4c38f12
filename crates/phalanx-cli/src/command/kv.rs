//! `phalanx kv`: the commands for a worker's key-value store.

use clap::{Args, Subcommand};
use phalanx::NodeId;
use phalanx_drivers::kv::VALUE_BYTES_CEILING;
use phalanx_operator::api::Text;
use phalanx_operator::api::kv::{GetKey, KeyVersion, KeyView, ListKeys, PutKey, RemoveKey};

use crate::command::input::read_payload;
use crate::exit::Failure;
use crate::output::{FormatArguments, RawArguments, Table, print_table, print_value};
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
    #[arg(long, value_name = "VERSION")]
    if_version: Option<KeyVersion>,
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
    #[arg(long, value_name = "VERSION")]
    if_version: Option<KeyVersion>,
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

impl Get {
    async fn run(self) -> Result<(), Failure> {
        let found = self.target.invoke(GetKey { node: Text(self.node), key: self.key }).await?;
        self.format.print(&found, |found| print_value(&found.raw, self.raw))
    }
}

impl Put {
    async fn run(self) -> Result<(), Failure> {
        let value = read_payload(self.value, VALUE_BYTES_CEILING as u64)?.map_err(|message| {
            Failure::failed(format!("{message} for a value: send it as a file instead"))
        })?;
        let (if_absent, if_version) = (self.condition.if_absent, self.condition.if_version.map(Text));
        let request = PutKey { node: Text(self.node), key: self.key, if_absent, if_version };
        self.format.done(&self.target.context().await?.with_body(value).invoke(request).await?)
    }
}

impl Remove {
    async fn run(self) -> Result<(), Failure> {
        let request =
            RemoveKey { node: Text(self.node), key: self.key, if_version: self.if_version.map(Text) };
        self.format.done(&self.target.invoke(request).await?)
    }
}

impl List {
    async fn run(self) -> Result<(), Failure> {
        let request = ListKeys { node: Text(self.node), prefix: self.prefix, after: None, limit: None };
        self.format.print(&self.target.invoke(request).await?, |keys| print_table(&table(keys)))
    }
}

fn table(keys: &[KeyView]) -> Table {
    let mut table = Table::new(&["KEY", "VERSION", "SIZE"]).key_columns(&["KEY", "VERSION"]);
    for key in keys {
        table.row([key.key.clone(), key.version.to_string(), Size(key.value_bytes).to_string()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::kv::{Listed, Version};
    use serde_json::json;

    use super::*;
    use crate::output::samples::received;

    #[test]
    fn keys_are_listed() {
        let version = Version { life: 0xfeed_0000_0000_0001, number: 12 };
        let keys = [
            Listed { key: "mode".into(), version, value_bytes: 5 },
            Listed { key: "\u{1b}[2J".into(), version, value_bytes: 65_536 },
        ];
        let keys = received(&keys.map(KeyView::from));
        insta::assert_snapshot!(table(&keys).render(false));
        insta::assert_snapshot!(format!("{:#}", json!(keys)));
        insta::assert_snapshot!(table(&keys).at_widths());
    }
}
