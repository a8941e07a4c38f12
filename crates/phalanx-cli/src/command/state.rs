//! `phalanx state` and `phalanx recover`: show and repair the replicated cluster state.

use clap::{Args, Subcommand};
use phalanx_operator::api::state::{
    ClearStateConflicts, ClusterStateView, CreateState, GetState, KeepState, ListStateConflicts,
    MakeStateStrict, MergeState, RecoverState, StateConflicts,
};

use super::common::Common;
use crate::exit::Failure;
use crate::output::{FormatArguments, Table, escape, plural, print, print_table, terminal_width};
use crate::size::Size;
use crate::target::Target;

/// The recommendation for a durable cluster that is not strict.
pub(super) const STRICT_ADVICE: &str = "this cluster is not strict, so a control node that starts alone, or with an old or empty \
     disk, can undo acknowledged writes. To prevent that, run `phalanx state strict` once all control nodes are \
     upgraded and running.";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Without a command, shows the mode, the leader and the members, as one control node sees them. This needs no \
quorum.
Example: phalanx state -o json")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Make the cluster strict, so that no control node decides alone that it is the cluster
    #[command(after_help = "\
This cannot be undone. A stopped voter then keeps its vote until `phalanx remove`, the second node of a pair does \
not take over after a crash, and you resolve forks yourself. All control nodes must be upgraded and running. Also \
set `strict-state = true` on each of them.
Example: phalanx state strict")]
    Strict(Common),
    /// Create an empty cluster state on a control node that waits for one
    #[command(after_help = "\
Refused if a reachable node has state. If an unreachable one has, this starts a second history. To start from a \
backup, run `phalanx backup restore` or `phalanx snapshot restore` instead.
Example: phalanx state create")]
    Create(Common),
    /// Keep the history of the connected node, and discard those of all rival groups
    #[command(after_help = "\
The other nodes save their replicas as snapshots, which `phalanx state conflicts` lists, and rejoin. Workers and \
logins then accept this history, even if there is no rival.
Example: phalanx state keep")]
    Keep(Common),
    /// Merge all rival groups into the group of the connected node
    #[command(after_help = "\
For each key, the later write wins. `phalanx state conflicts` lists the values that lost.
Example: phalanx state merge")]
    Merge(Common),
    /// List or delete the values that lost a merge, and the reports of discarded writes
    #[command(after_help = "\
Only the JSON output includes the values.
Example: phalanx state conflicts -o json")]
    Conflicts {
        /// Delete all of these values instead of listing them
        #[arg(long)]
        clear: bool,
        /// Skip this many values, to continue a long list
        #[arg(long, value_name = "NUMBER", conflicts_with = "clear")]
        skip: Option<usize>,
        #[command(flatten)]
        common: Common,
    },
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            None => {
                let state = self.target.invoke(GetState {}).await?;
                self.format.print(&state, |state| print(&text(state, terminal_width())))
            }
            Some(Command::Strict(common)) => {
                common.show(MakeStateStrict {}, |_| print("the cluster is strict\n")).await
            }
            Some(Command::Create(common)) => {
                common.show(CreateState {}, |_| print("created an empty cluster state\n")).await
            }
            Some(Command::Keep(common)) => {
                common
                    .show(KeepState {}, |kept| match kept.groups {
                        0 => print("kept this node's history; no rival group is connected\n"),
                        _ => print(&format!(
                            "kept this node's history; these nodes save theirs and rejoin: {}\n",
                            kept.nodes.join(", ")
                        )),
                    })
                    .await
            }
            Some(Command::Merge(common)) => {
                common
                    .show(MergeState {}, |merged| {
                        print(&format!(
                            "merging {} ({}): check the result with `phalanx state`\n",
                            plural(merged.groups, "rival group"),
                            merged.nodes.join(", ")
                        ))
                    })
                    .await
            }
            Some(Command::Conflicts { clear: true, common, .. }) => {
                let response = common.target.invoke(ClearStateConflicts {}).await?;
                common
                    .format
                    .print(&response, |it| print(&format!("deleted {}\n", plural(it.cleared, "value"))))
            }
            Some(Command::Conflicts { clear: false, skip, common }) => {
                let page = common.target.invoke(ListStateConflicts { skip }).await?;
                common.format.print(&page, |page| print_table(&conflict_table(page)))?;
                if page.remaining > 0 {
                    let next = skip.unwrap_or(0) + page.conflicts.len();
                    errln!(
                        "phalanx: {} not shown: continue with --skip {next}",
                        plural(page.remaining, "value")
                    );
                }
                Ok(())
            }
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Starts a new group from the most advanced reachable replica. Acknowledged writes that only the lost voters had \
are missing afterwards, and all locks are released. Use this only if those voters will not return: if they are \
still running behind a network partition, both sides accept writes. The command is refused while a reachable \
node has a leader.
Example: phalanx recover")]
pub(crate) struct Recover {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Recover {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let recovered = self.target.invoke(RecoverState {}).await?;
        let source = &recovered.source;
        self.format.print(&recovered, |_| {
            print(&format!("recovered the cluster state from the replica of {source}\n"))
        })?;
        errln!("warning: acknowledged writes that had not reached that replica are missing");
        Ok(())
    }
}

/// Summarizes the cluster state in one line, for `phalanx status`.
pub(super) fn summary(state: &ClusterStateView) -> String {
    let mut parts = vec![mode(state)];
    match &state.leader {
        Some(leader) => parts.push(format!("leader {leader}")),
        None if state.is_formed() => parts.push("no leader".to_owned()),
        None => {}
    }
    let voters = state.members.iter().filter(|member| member.voter).count();
    if voters > 0 {
        parts.push(format!(
            "{} of {} reachable",
            voters - unreachable_voters(state).len(),
            plural(voters, "voter")
        ));
    }
    parts.extend(state.tolerated_failures.map(|count| format!("tolerates {}", plural(count, "failure"))));
    let problems = [
        (state.blocked.is_some(), "blocked"),
        (!state.forked.is_empty(), "forked"),
        (state.storage_error.is_some() || !state.failing.is_empty(), "failing storage"),
        (!state.rivals.is_empty(), "rival groups"),
        (state.conflicts > 0, "merge conflicts"),
    ];
    parts.extend(problems.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()));
    parts.join(", ")
}

fn mode(state: &ClusterStateView) -> String {
    format!("{}{}", state.mode, if state.strict == Some(true) { " (strict)" } else { "" })
}

fn unreachable_voters(state: &ClusterStateView) -> Vec<&str> {
    let voters = state.members.iter().filter(|member| member.voter && !member.reachable);
    voters.map(|member| member.node.as_str()).collect()
}

fn text(state: &ClusterStateView, width: Option<usize>) -> String {
    let leader = match (&state.leader, &unreachable_voters(state)[..]) {
        (Some(leader), _) => leader.clone(),
        (None, _) if !state.is_formed() => "none: this node belongs to no group yet".to_owned(),
        (None, []) => "none: changes are refused until one is elected".to_owned(),
        (None, voters) => format!("none: changes are refused; unreachable voters: {}", voters.join(", ")),
    };
    let mut lines = vec![
        format!("mode       {}", mode(state)),
        format!("leader     {leader}"),
        format!("revision   {}", state.revision),
        format!("size       {} of {}", Size(state.bytes), Size(state.quota_bytes)),
    ];
    lines.extend(state.blocked.iter().map(|reason| format!("blocked    {reason}")));
    if !state.forked.is_empty() {
        lines.push(format!("forked     {}", state.forked.join(", ")));
    }
    if state.strict.is_some() && state.leader.is_some() && !state.detects_forks {
        lines.push(
            "forks      not detected until every control node is upgraded and running, or removed".to_owned(),
        );
    }
    if let Some(error) = &state.storage_error {
        lines.push(format!("storage    this node cannot use its replica: {error}"));
    }
    if !state.failing.is_empty() {
        lines.push(format!(
            "failing    {}: run `phalanx state` there for the error",
            state.failing.join(", ")
        ));
    }
    if !state.rivals.is_empty() {
        lines.push(format!(
            "rivals     {}: choose a history with `phalanx state keep` or `phalanx state merge`",
            state.rivals.join(", ")
        ));
    }
    if state.conflicts > 0 {
        lines.push(format!("conflicts  {}: review them with `phalanx state conflicts`", state.conflicts));
    }
    if state.members.is_empty() {
        return escape::lines(lines);
    }
    let mut table = Table::new(&["MEMBER", "ROLE", "REACHABLE", "LAG"]).key_columns(&["MEMBER", "REACHABLE"]);
    for member in &state.members {
        table.row([
            member.node.clone(),
            if member.voter { "voter" } else { "learner" }.to_owned(),
            if member.reachable { "yes" } else { "no" }.to_owned(),
            member.lag.map(|lag| lag.to_string()).unwrap_or_default(),
        ]);
    }
    format!("{}\n{}", escape::lines(lines), table.render_in(width, false))
}

fn conflict_table(page: &StateConflicts) -> Table {
    let mut table = Table::new(&["KEY", "WRITTEN", "SIZE", "EXPLANATION"])
        .key_columns(&["KEY"])
        .reason_columns(&["EXPLANATION"]);
    for conflict in &page.conflicts {
        let written = conflict.written.clone().unwrap_or_default();
        table.row([
            conflict.key.clone(),
            written,
            Size(conflict.value_bytes).to_string(),
            conflict.explanation.clone().unwrap_or_default(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_operator::api::state::StateMemberView;

    use super::*;

    #[test]
    fn every_problem_is_shown() {
        let unformed = ClusterStateView { mode: "unformed".into(), ..ClusterStateView::default() };
        assert_eq!(summary(&unformed), "unformed");
        let member =
            |node: &str, voter, reachable| StateMemberView { node: node.into(), voter, reachable, lag: None };
        let state = ClusterStateView {
            mode: "quorum".into(),
            members: vec![member("c1", true, true), member("c2", true, false), member("c3", false, false)],
            conflicts: 2,
            storage_error: Some("the disk is full".into()),
            failing: vec!["c1".into()],
            rivals: vec!["c7".into(), "c8".into()],
            ..unformed
        };
        assert_eq!(
            summary(&state),
            "quorum, no leader, 1 of 2 voters reachable, failing storage, rival groups, merge conflicts"
        );
        let text = text(&state, None);
        for part in ["voters: c2\n", "the disk is full", "failing    c1", "c7, c8", "conflicts  2", "learner"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
