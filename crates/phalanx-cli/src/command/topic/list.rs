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
        let answers = controls.ask(async |calls, node| calls.topics_of(node).await).await?;
        match self.format.output {
            Format::Json => print_json(&form(&answers.told, &answers.silent))?,
            Format::Table => {
                let filters = filters(&answers.told);
                if !filters.is_empty() {
                    print_table(&subscribers(&filters))?;
                    crate::output::print("\n")?;
                }
                print_table(&figures(&answers.told))?;
            }
        }
        answers.end()
    }
}

type Told = [(NodeId, NodeTopics)];

fn subscribers(filters: &Filters<'_>) -> Table {
    let mut table = Table::new(&["FILTER", "SUBSCRIBERS", "NODES"]).keeps(&["FILTER"]);
    for (filter, nodes) in filters {
        let count: u64 = nodes.iter().map(|(_, count)| count).sum();
        let nodes: Vec<&str> = nodes.iter().map(|(node, _)| node.as_str()).collect();
        table.row([filter.to_string(), count.to_string(), nodes.join(",")]);
    }
    table
}

fn figures(told: &Told) -> Table {
    let mut table =
        Table::new(&["NODE", "RETAINED", "SIZE", "PUBLISHED", "RECEIVED", "LOST"]).keeps(&["NODE", "LOST"]);
    for (node, topics) in told {
        let figure = |name: &str| topics.figures.get(name).copied().unwrap_or_default();
        table.row([
            node.to_string(),
            figure("retained").to_string(),
            Size(figure("retained_bytes")).to_string(),
            figure("published").to_string(),
            figure("received").to_string(),
            (figure("lost") + figure("missed")).to_string(),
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
        let told = vec![
            node("control-1", &[("plant/+/heat", 2), ("#", 1)]),
            node("control-2", &[("plant/+/heat", 1)]),
        ];
        let (subscribers, figures) = (subscribers(&filters(&told)), figures(&told));
        let tables = subscribers.render(false) + "\n" + &figures.render(false);
        insta::assert_snapshot!(format!("{tables}\n{:#}", form(&told, &[id("control-3")])));
        insta::assert_snapshot!(subscribers.at_widths() + &figures.at_widths());
    }
}
