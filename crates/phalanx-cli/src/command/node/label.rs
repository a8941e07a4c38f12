//! The command that labels a node anew.

use clap::Args;
use phalanx::{Labels, NodeId};
use phalanx_operator::forms::LabelChange;
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, json as forms, print, print_json};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "A key is set where a label has it, else in a label of its own name: zone=a makes zone;zone=a, which the selectors zone and \
zone=a meet. 'core;group=a' sets the key of the label core. The labels hold over starts of the node, before what its own \
configuration says, until --reset; with --until-restart until it starts again.
Example: phalanx node label camera-7 gpu zone=a spot-"
)]
pub(crate) struct Label {
    /// The node
    node: NodeId,
    /// NAME, KEY=VALUE or 'NAME;KEY=VALUE'; to remove one, NAME- or 'NAME;KEY-'
    #[arg(required_unless_present = "reset", value_name = "CHANGE")]
    changes: Vec<LabelChange>,
    /// Only until the node restarts
    #[arg(long)]
    until_restart: bool,
    /// Remove all labels that this command has set for good: from its next start on the node has those of its configuration
    #[arg(long, conflicts_with_all = ["changes", "until_restart"])]
    reset: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Label {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.both().await?;
        if self.reset {
            client.set_labels(self.node.clone(), None).await?;
            return forms::done(self.format.output, &json!({"node": self.node.as_str(), "reset": true}));
        }
        let worker = calls.worker(&self.node);
        let before = worker.labels().await?;
        let labels = self.changes.iter().try_fold(before, |labels, change| change.apply(labels));
        let labels = labels.map_err(Failure::usage)?;
        if !self.until_restart {
            // A drain is no permanent label.
            let mut permanent = labels.clone();
            permanent.remove(Labels::DRAINING);
            client.set_labels(self.node.clone(), Some(permanent)).await?;
        }
        // The control node that hosts it does so too a moment later: now, so that the next command sees it.
        worker.set_labels(labels.clone()).await?;
        match self.format.output {
            Format::Json => print_json(&json!({"node": self.node.as_str(), "labels": labels.to_string()})),
            Format::Table => print(&format!("{labels}\n")),
        }
    }
}
