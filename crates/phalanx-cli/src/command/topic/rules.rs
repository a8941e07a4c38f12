//! `phalanx topic rules`: manages the topic access rules for MQTT clients and workers.

use clap::{Args, Subcommand};
use phalanx::{NodeId, TopicAction as Action, TopicRule as Rule, Who};
use serde_json::{Value, json};

use super::super::controls::topics_response;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, json as forms, print_json, print_table};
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
    /// Remove a rule; the arguments must match the rule as it is listed
    #[command(after_help = "Example: phalanx topic rules revoke 'plant/#' --subscribe --user dashboard")]
    Revoke(Change),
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
    /// Topic filter; %c stands for the client's ID or the worker's name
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
            Some(Command::Allow(change)) => change.allow().await,
            Some(Command::Revoke(change)) => change.revoke().await,
        }
    }
}

impl List {
    async fn run(self) -> Result<(), Failure> {
        let rules = self.target.connect().await?.topic_rules().await;
        let rules = topics_response(&self.target, rules).await?;
        match self.format.output {
            Format::Json => print_json(&rules.iter().map(to_json).collect()),
            Format::Table => print_table(&table(&rules)),
        }
    }
}

impl Change {
    fn rule(&self) -> Result<Rule, Failure> {
        let subject = match (&self.client, &self.user, &self.worker) {
            (Some(id), ..) => Who::Client(id.clone()),
            (_, Some(name), _) => Who::User(name.clone()),
            (.., Some(worker)) => Who::Worker(worker.to_string()),
            _ if self.workers => Who::AnyWorker,
            _ => Who::Anyone,
        };
        let action = match (self.publish, self.subscribe) {
            (true, false) => Action::Publish,
            (false, true) => Action::Subscribe,
            _ => Action::Both,
        };
        Rule::new(subject, action, &self.filter)
            .map_err(|error| Failure::usage(format!("invalid topic filter {:?}: {error}", self.filter)))
    }

    async fn allow(self) -> Result<(), Failure> {
        let rule = self.rule()?;
        let allowed = self.target.connect().await?.allow_topics(&rule).await;
        topics_response(&self.target, allowed).await?;
        forms::done(self.format.output, &changed(&rule, "allowed"))
    }

    async fn revoke(self) -> Result<(), Failure> {
        let rule = self.rule()?;
        let revoked = self.target.connect().await?.revoke_topics(&rule).await;
        if !topics_response(&self.target, revoked).await? {
            let message = "no such rule: run `phalanx topic rules` to list the rules";
            return Err(Failure::new(Exit::NotFound, message));
        }
        forms::done(self.format.output, &changed(&rule, "revoked"))
    }
}

fn changed(rule: &Rule, how: &str) -> Value {
    let mut changed = to_json(rule);
    forms::add(&mut changed, json!({how: true}));
    changed
}

fn to_json(rule: &Rule) -> Value {
    let (client, user, worker) = match rule.who() {
        Who::Client(id) => (Some(id), None, None),
        Who::User(name) => (None, Some(name), None),
        Who::Worker(name) => (None, None, Some(name)),
        _ => (None, None, None),
    };
    json!({
        "client": client,
        "user": user,
        "worker": worker,
        "workers": *rule.who() == Who::AnyWorker,
        "publish": rule.action() != Action::Subscribe,
        "subscribe": rule.action() != Action::Publish,
        "filter": rule.filter(),
    })
}

fn table(rules: &[Rule]) -> Table {
    let mut table =
        Table::new(&["SUBJECT", "PERMISSIONS", "TOPICS"]).key_columns(&["SUBJECT", "TOPICS", "PERMISSIONS"]);
    for rule in rules {
        let subject = match rule.who() {
            Who::Client(id) => format!("client {id}"),
            Who::User(name) => format!("user {name}"),
            Who::Worker(name) => format!("worker {name}"),
            Who::AnyWorker => "every worker".to_owned(),
            _ => "every client".to_owned(),
        };
        let permissions = match rule.action() {
            Action::Publish => "publish",
            Action::Subscribe => "subscribe",
            Action::Both => "publish, subscribe",
        };
        table.row([subject, permissions.to_owned(), rule.filter().to_owned()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_listed() {
        let rule = |who, action, filter| Rule::new(who, action, filter).unwrap();
        let rules = [
            rule(Who::Anyone, Action::Publish, "plant/%c/#"),
            rule(Who::Client("lamp-7".into()), Action::Both, "light/+"),
            rule(Who::User("board".into()), Action::Subscribe, "plant/#"),
            rule(Who::AnyWorker, Action::Publish, "plant/%c/heat"),
            rule(Who::Worker("w7".into()), Action::Subscribe, "plant/#"),
        ];
        insta::assert_snapshot!(format!(
            "{}\n{:#}",
            table(&rules).render(false),
            rules.iter().map(to_json).collect::<Value>()
        ));
        insta::assert_snapshot!(table(&rules).at_widths());
    }
}
