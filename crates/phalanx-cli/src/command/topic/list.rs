//! `phalanx topic ls`: lists subscriptions and the message counters of the control nodes.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::NodeTopics;
use phalanx_operator::forms::{Filters, filters, topics as form};

use super::super::controls::Controls;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, print_json, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: phalanx topic ls -o json
Counters start at zero when their node starts. PUBLISHED counts messages from the node's own publishers, \
and RECEIVED those from other control nodes. LOST counts messages that another control node did not accept \
before it stopped, or that a subscriber read too slowly.")]
pub(super) struct List {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let controls = Controls::connect(&self.target).await?;
        let responses = controls.query(async |calls, node| calls.topics_of(node).await).await?;
        match self.format.output {
            Format::Json => print_json(&form(&responses.received, &responses.unreachable))?,
            Format::Table => {
                let filters = filters(&responses.received);
                if !filters.is_empty() {
                    print_table(&subscribers(&filters))?;
                    crate::output::print("\n")?;
                }
                print_table(&counters(&responses.received))?;
            }
        }
        responses.check_complete()
    }
}

type TopicsByNode = [(NodeId, NodeTopics)];

fn subscribers(filters: &Filters<'_>) -> Table {
    let mut table = Table::new(&["FILTER", "SUBSCRIBERS", "NODES"]).key_columns(&["FILTER"]);
    for (filter, nodes) in filters {
        let count: u64 = nodes.iter().map(|(_, count)| count).sum();
        let nodes: Vec<&str> = nodes.iter().map(|(node, _)| node.as_str()).collect();
        table.row([filter.to_string(), count.to_string(), nodes.join(",")]);
    }
    table
}

fn counters(by_node: &TopicsByNode) -> Table {
    let mut table = Table::new(&["NODE", "RETAINED", "SIZE", "PUBLISHED", "RECEIVED", "LOST"])
        .key_columns(&["NODE", "LOST"]);
    for (node, topics) in by_node {
        let counter = |name: &str| topics.figures.get(name).copied().unwrap_or_default();
        table.row([
            node.to_string(),
            counter("retained").to_string(),
            Size(counter("retained_bytes")).to_string(),
            counter("published").to_string(),
            counter("received").to_string(),
            (counter("lost") + counter("missed")).to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_topics::Filter;

    use super::*;
    use crate::output::samples::id;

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
        let (subscribers, figures) = (subscribers(&filters(&by_node)), counters(&by_node));
        let tables = subscribers.render(false) + "\n" + &figures.render(false);
        insta::assert_snapshot!(format!("{tables}\n{:#}", form(&by_node, &[id("control-3")])));
        insta::assert_snapshot!(subscribers.at_widths() + &figures.at_widths());
    }
}
