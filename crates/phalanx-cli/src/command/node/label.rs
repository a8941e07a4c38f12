//! `phalanx node label`: changes a node's labels.

use clap::Args;
use phalanx::{Labels, NodeId};
use phalanx_operator::forms::LabelChange;
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, json as forms, print, print_json};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
KEY=VALUE sets the key on the label that already has it, or else creates a label named KEY: zone=a then \
matches the selectors zone and zone=a. 'core;group=a' sets the key group on the label core. The labels \
persist across restarts and override the node's configuration until --reset, unless you use --until-restart.
Example: phalanx node label camera-7 gpu zone=a spot-")]
pub(crate) struct Label {
    /// Name of the node
    node: NodeId,
    /// Label to set, as NAME, KEY=VALUE or 'NAME;KEY=VALUE', or to remove, as NAME- or 'NAME;KEY-'
    #[arg(required_unless_present = "reset", value_name = "CHANGE")]
    changes: Vec<LabelChange>,
    /// Apply the changes only until the node restarts
    #[arg(long)]
    until_restart: bool,
    /// Remove all persistent label changes; the node uses its configured labels from its next start
    #[arg(long, conflicts_with_all = ["changes", "until_restart"])]
    reset: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Label {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        if self.reset {
            client.set_labels(self.node.clone(), None).await?;
            return forms::done(self.format.output, &json!({"node": self.node.as_str(), "reset": true}));
        }
        let worker = calls.worker(&self.node);
        let before = worker.labels().await?;
        let labels = self.changes.iter().try_fold(before, |labels, change| change.apply(labels));
        let labels = labels.map_err(Failure::usage)?;
        if !self.until_restart {
            // The label that marks a drain must not be persisted.
            let mut permanent = labels.clone();
            permanent.remove(Labels::DRAINING);
            client.set_labels(self.node.clone(), Some(permanent)).await?;
        }
        // The control node that owns the worker would apply the labels shortly afterwards. Set them on the
        // worker now, so that the next command already sees them.
        worker.set_labels(labels.clone()).await?;
        match self.format.output {
            Format::Json => print_json(&json!({"node": self.node.as_str(), "labels": labels.to_string()})),
            Format::Table => print(&format!("{}\n", crate::output::short_labels(&labels))),
        }
    }
}
