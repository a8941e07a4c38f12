//! `phalanx docker ps`: lists the containers on workers.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::Text;
use phalanx_operator::api::docker::{ContainerView, ListContainers};

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, print_table};
use crate::target::Target;

/// Number of leading digits shown of a container or image ID, which is enough to be unique.
const ID_DIGITS: usize = 12;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx docker ps camera-7")]
pub(super) struct List {
    /// Workers to query [default: all workers that can run containers]
    node: Vec<NodeId>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let node = self.node.into_iter().map(Text).collect();
        let list = self.target.invoke(ListContainers { node }).await?;
        self.format.print(&list, |list| print_table(&table(&list.containers)))?;
        list.error.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Shortens a container or image ID to its first `ID_DIGITS` digits.
pub(super) fn short(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(ID_DIGITS).collect()
}

fn table(containers: &[ContainerView]) -> Table {
    let mut table = Table::new(&["TASK", "IMAGE", "STATE", "CREATED", "CONTAINER"]).key_columns(&[
        "TASK",
        "STATE",
        "CONTAINER",
    ]);
    for view in containers.iter().cloned() {
        table.row([view.task, view.image, view.state, view.created, short(&view.container)]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::docker::{Listed, Orphan};
    use phalanx_operator::api::docker::ContainerList;
    use phalanx_operator::forms::ApiError;
    use serde_json::json;

    use super::*;
    use crate::output::samples::id;

    #[test]
    fn containers_are_listed_with_their_tasks() {
        let listed = |has_task, is_running, is_kept| Listed {
            container: Orphan {
                container: "0123456789abcdef".repeat(4),
                image: "docker.io/library/busybox:1".to_owned(),
                task: "control-1@1a2b#7".to_owned(),
                is_running,
                is_kept,
                created_s: 1_700_000_000,
            },
            has_task,
        };
        let containers = [
            listed(true, true, false),
            listed(true, false, false),
            listed(false, true, false),
            listed(false, false, true),
            listed(false, false, false),
        ];
        let containers = containers.map(|listed| ContainerView::new(&id("worker-1"), listed));
        let mut list = ContainerList::new(containers.to_vec());
        list.add_unreachable(&id("worker-2"), &ApiError::failed("the deadline passed"));
        insta::assert_snapshot!(format!("{}\n{:#}", table(&containers).render(false), json!(list)));
        assert!(list.error.unwrap().message.starts_with("worker-2 did not respond"));
        insta::assert_snapshot!(table(&containers).at_widths());
    }
}
