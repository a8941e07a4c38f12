//! `phalanx node label`: changes a node's labels.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::Text;
use phalanx_operator::api::nodes::{LabelChange, LabelNode};

use crate::exit::Failure;
use crate::output::{FormatArguments, print, short_labels};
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
        let Self { node, changes, until_restart, reset, target, format } = self;
        let change = changes.into_iter().map(Text).collect();
        let changed = target.invoke(LabelNode { name: Text(node), change, until_restart, reset }).await?;
        format.print(&changed, |changed| {
            changed.labels.as_ref().map_or(Ok(()), |labels| print(&format!("{}\n", short_labels(labels))))
        })
    }
}
