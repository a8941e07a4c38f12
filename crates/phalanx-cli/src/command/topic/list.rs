//! `phalanx topic ls`: lists subscriptions and the message counters of the control nodes.

use clap::Args;
use phalanx_operator::api::topics::{ListTopics, TopicList, check_complete};

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, print, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: phalanx topic ls -o json
Counters start at zero when their node starts. PUBLISHED counts messages from the node's own publishers, \
and RECEIVED those from other control nodes. LOST counts messages that were dropped because a subscriber's \
queue was full or they exceeded its packet size. UNCONFIRMED counts messages that were queued for a control \
node that stopped; its subscribers may have received them on another node. Exits with 1 if a control node is \
unreachable.")]
pub(super) struct List {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let list = self.target.invoke(ListTopics { skip_unsupported: true }).await?;
        self.format.print(&list, |list| {
            if !list.filters.is_empty() {
                print_table(&subscribers(list))?;
                print("\n")?;
            }
            print_table(&counters(list))
        })?;
        Ok(check_complete(&list.silent)?)
    }
}

fn subscribers(list: &TopicList) -> Table {
    let mut table = Table::new(&["FILTER", "SUBSCRIBERS", "NODES"]).key_columns(&["FILTER"]);
    for filter in &list.filters {
        let nodes: Vec<&str> = filter.nodes.iter().map(|node| node.node.as_str()).collect();
        table.row([filter.filter.clone(), filter.subscribers.to_string(), nodes.join(",")]);
    }
    table
}

fn counters(list: &TopicList) -> Table {
    let mut table = Table::new(&["NODE", "RETAINED", "SIZE", "PUBLISHED", "RECEIVED", "LOST", "UNCONFIRMED"])
        .key_columns(&["NODE", "LOST"]);
    for node in &list.nodes {
        let counter = |name: &str| node.counters.get(name).copied().unwrap_or_default();
        let dropped: u64 = ["lost", "missed", "overflowed", "oversized"].map(counter).iter().sum();
        table.row([
            node.node.clone(),
            counter("retained").to_string(),
            Size(counter("retained_bytes")).to_string(),
            counter("published").to_string(),
            counter("received").to_string(),
            dropped.saturating_sub(counter("unconfirmed")).to_string(),
            counter("unconfirmed").to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_operator::NodeTopics;
    use phalanx_topics::Filter;
    use serde_json::json;

    use super::*;
    use crate::output::samples::{id, received};

    #[test]
    fn subscribers_of_all_nodes_are_listed() {
        let node = |name: &str, filters: &[(&str, u64)]| {
            let mut topics = NodeTopics::default();
            let filters = filters.iter().map(|(filter, count)| (Filter::new(filter).unwrap(), *count));
            topics.filters = filters.collect();
            let figures =
                [("retained", 2), ("retained_bytes", 4_096), ("published", 7), ("lost", 1), ("missed", 2)];
            topics.figures = figures.map(|(name, figure)| (name.to_owned(), figure)).into();
            (id(name), topics)
        };
        let by_node = vec![
            node("control-1", &[("plant/+/heat", 2), ("#", 1)]),
            node("control-2", &[("plant/+/heat", 1)]),
        ];
        let list = received(&TopicList::new(by_node, vec!["control-3".to_owned()]));
        let (subscribers, figures) = (subscribers(&list), counters(&list));
        let tables = subscribers.render(false) + "\n" + &figures.render(false);
        insta::assert_snapshot!(format!("{tables}\n{:#}", json!(list)));
        insta::assert_snapshot!(subscribers.at_widths() + &figures.at_widths());
    }
}
