//! `phalanx node store`: lists and changes the storage workers.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::Text;
use phalanx_operator::api::nodes::storage::{ListStorageWorkers, StorageWorkers, StoreOnNode};

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, print, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
The worker must set `store-files`, and can read every file that it stores. Once there are three storage workers, new \
files go to them instead of the control nodes. `phalanx node drain` retires a worker too, and waits for the copies.
Example: phalanx node store rack-1")]
pub(crate) struct Store {
    /// Name of the worker; without a name, the command lists the storage workers
    node: Option<NodeId>,
    /// Start moving the worker's files to other nodes; it then leaves the list
    #[arg(long, requires = "node")]
    retire: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Store {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let list = match self.node {
            Some(node) => self.target.invoke(StoreOnNode { name: Text(node), retire: self.retire }).await?,
            None => self.target.invoke(ListStorageWorkers {}).await?,
        };
        self.format.print(&list, show)
    }
}

fn show(list: &StorageWorkers) -> Result<(), Failure> {
    let mut table = Table::new(&["NODE", "STATE", "STORED", "LIMIT"]);
    let size = |bytes: Option<u64>| bytes.map_or("?".to_owned(), |bytes| Size(bytes).to_string());
    for worker in &list.workers {
        table.row(vec![
            worker.node.clone(),
            worker.state.clone(),
            size(worker.bytes),
            size(worker.bytes_max),
        ]);
    }
    print_table(&table)?;
    if list.workers.iter().any(|worker| worker.state == "unconfigured") {
        print("An unconfigured worker lacks `store-files`; set it, and restart the worker.\n")?;
    }
    match list.in_use {
        true => Ok(()),
        false => print("New files go to the control nodes until there are three storage workers.\n"),
    }
}
