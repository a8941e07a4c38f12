//! `phalanx topic rules`: manages the topic access rules for MQTT clients and workers.

use clap::{Args, Subcommand};
use phalanx::NodeId;
use phalanx_operator::api::mqtt::ImportTopicRules;
use phalanx_operator::api::topics::{
    AllowTopics, ListTopicRules, RevokeTopics, RuleParameters, TopicRuleView,
};
use phalanx_operator::api::{ApiOperation, Text};

use crate::command::mqtt::Import;
use crate::exit::Failure;
use crate::output::{FormatArguments, Table, plural, print_table};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Each client can publish and subscribe to clients/ID/#, and each worker to workers/NAME/#. Rules grant \
access to other topics; everything else is denied.
Example: phalanx topic rules allow 'plant/%c/#' --publish")]
pub(super) struct Rules {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    list: List,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the rules
    Ls(List),
    /// Allow clients or workers to publish or subscribe to topics
    #[command(after_help = "Example: phalanx topic rules allow 'plant/#' --subscribe --user dashboard")]
    Allow(Change),
    /// Forbid clients or workers to publish or subscribe to topics, whatever other rules allow
    #[command(after_help = "Example: phalanx topic rules deny 'plant/keys/#' --user dashboard")]
    Deny(Change),
    /// Add the rules in a mosquitto ACL file
    #[command(after_help = "Example: phalanx topic rules import /etc/mosquitto/acl")]
    Import(Import),
    /// Remove a rule; the arguments must match the rule as it is listed
    #[command(after_help = "Example: phalanx topic rules revoke 'plant/#' --subscribe --user dashboard")]
    Revoke {
        #[command(flatten)]
        change: Change,
        /// Remove a rule that forbids access
        #[arg(long)]
        deny: bool,
    },
}

#[derive(Debug, Args)]
struct List {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
struct Change {
    /// Topic filter; %c stands for the client's ID or the worker's name, %u for the user name, and %i for
    /// the client's ID without its user's prefix
    filter: String,
    /// Apply only to the client with this ID [default: all clients]
    #[arg(long, value_name = "ID", conflicts_with = "user")]
    client: Option<String>,
    /// Apply only to clients that authenticate as this user; see `phalanx mqtt password --user`
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Apply to the programs on this worker instead of to clients
    #[arg(long, value_name = "NAME", conflicts_with_all = ["client", "user"])]
    worker: Option<NodeId>,
    /// Apply to the programs on all workers instead of to clients
    #[arg(long, conflicts_with_all = ["client", "user", "worker"])]
    workers: bool,
    /// Cover only publishing [default: publishing and subscribing]
    #[arg(long)]
    publish: bool,
    /// Apply the rule only to subscribing
    #[arg(long)]
    subscribe: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Rules {
    pub(super) async fn run(self) -> Result<(), Failure> {
        match self.command {
            None => self.list.run().await,
            Some(Command::Ls(list)) => list.run().await,
            Some(Command::Allow(change)) => change.run(AllowTopics, false).await,
            Some(Command::Deny(change)) => change.run(AllowTopics, true).await,
            Some(Command::Import(file)) => {
                file.run(ImportTopicRules {}, |all| plural(all.len(), "rule")).await
            }
            Some(Command::Revoke { change, deny }) => change.run(RevokeTopics, deny).await,
        }
    }
}

impl List {
    async fn run(self) -> Result<(), Failure> {
        self.format.print(&self.target.invoke(ListTopicRules {}).await?, |rules| print_table(&table(rules)))
    }
}

impl Change {
    async fn run<O: ApiOperation>(
        self,
        operation: fn(RuleParameters) -> O,
        deny: bool,
    ) -> Result<(), Failure> {
        let Self { filter, client, user, worker, workers, publish, subscribe, target, format } = self;
        let parameters = RuleParameters {
            filter,
            client,
            user,
            worker: worker.map(Text),
            workers,
            publish,
            subscribe,
            deny,
        };
        // Report an invalid rule before connecting.
        parameters.rule()?;
        format.done(&target.invoke(operation(parameters)).await?)
    }
}

fn table(rules: &[TopicRuleView]) -> Table {
    let mut table =
        Table::new(&["SUBJECT", "PERMISSIONS", "TOPICS"]).key_columns(&["SUBJECT", "TOPICS", "PERMISSIONS"]);
    for rule in rules {
        let subject = match (&rule.client, &rule.user, &rule.worker) {
            (Some(id), ..) => format!("client {id}"),
            (_, Some(name), _) => format!("user {name}"),
            (.., Some(name)) => format!("worker {name}"),
            _ if rule.workers => "every worker".to_owned(),
            _ => "every client".to_owned(),
        };
        let permissions = match (rule.publish, rule.subscribe) {
            (true, false) => "publish",
            (false, true) => "subscribe",
            _ => "publish, subscribe",
        };
        let permissions = if rule.deny { format!("deny {permissions}") } else { permissions.to_owned() };
        table.row([subject, permissions, rule.filter.clone()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx::{TopicAction as Action, TopicRule as Rule, Who};
    use serde_json::json;

    use super::*;
    use crate::output::samples::received;

    #[test]
    fn rules_are_listed() {
        let rule =
            |who, action, filter| received(&TopicRuleView::from(&Rule::new(who, action, filter).unwrap()));
        let rules = [
            rule(Who::Anyone, Action::Publish, "plant/%c/#"),
            rule(Who::Client("lamp-7".into()), Action::Both, "light/+"),
            rule(Who::User("board".into()), Action::Subscribe, "plant/#"),
            rule(Who::AnyWorker, Action::Publish, "plant/%c/heat"),
            rule(Who::Worker("w7".into()), Action::Subscribe, "plant/#"),
        ];
        insta::assert_snapshot!(format!("{}\n{:#}", table(&rules).render(false), json!(rules)));
        insta::assert_snapshot!(table(&rules).at_widths());
    }
}
