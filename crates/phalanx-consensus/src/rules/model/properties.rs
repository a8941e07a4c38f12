//! The invariants of the model, and the situations that show that a scenario is not vacuous.

use stateright::Property;

use super::cluster::{Bits, Cluster, Node, Replica, Role, has};
use super::{Command, Scenario, State, commands, is_connected, system_steps};

/// Without a livelock, the nodes need no more foundings, joins and changes of voters than this, per node.
const MOVES_PER_NODE_MAX: usize = 5;

/// Each node may belong to a rival of its own, which needs one recovery and one merge.
const REPAIRS_PER_NODE_MAX: usize = 2;

pub(super) fn invariants() -> Vec<Property<Scenario>> {
    vec![
        Property::always("a committed write survives with any disk that held it", |_, state: &State| {
            let stored = state.cluster.nodes.iter().fold(0, |stored, node| stored | node.writes());
            state.cluster.owed_writes() & !stored == 0
        }),
        Property::always(
            "a leader has every write that a quorum of its group committed",
            |_, state: &State| {
                let cluster = &state.cluster;
                cluster.each(cluster.leaders()).map(|leader| cluster.replica(leader)).all(|replica| {
                    let mut groups = cluster.history.committed_by_quorum.iter().enumerate();
                    groups.all(|(key, group)| *group != Some(replica.group.id) || has(replica.writes(), key))
                })
            },
        ),
        Property::always("a voter of a quorum group founds no group on its own", |_, state: &State| {
            !state.cluster.history.has_voter_seceded
        }),
        Property::always("no node leaves a quorum group for a single-voter group", |_, state: &State| {
            state.cluster.nodes.iter().all(|node| match (&node.replica, &node.adopted) {
                (Some(replica), Some(adopted)) => adopted.is_quorum || !replica.group.is_quorum,
                _ => true,
            })
        }),
        Property::always("only a recovery gives a quorum group an in-memory voter", |_, state: &State| {
            let is_fragile =
                |it: &Replica| it.group.is_quorum && it.voters.nodes & !state.cluster.durable != 0;
            !state.cluster.history.replaced.is_empty() || !any_active(state, is_fragile)
        }),
        Property::always("a quiescent cluster has converged or needs the operator", |_, state: &State| {
            let cluster = &state.cluster;
            !is_connected(cluster) || has_converged(cluster) || can_progress(cluster)
        }),
        Property::always("the nodes' own steps terminate", |_, state: &State| {
            usize::from(state.moves) <= MOVES_PER_NODE_MAX * state.cluster.nodes.len()
        }),
        Property::always("the operator's repairs terminate", |_, state: &State| {
            usize::from(state.repairs) <= REPAIRS_PER_NODE_MAX * state.cluster.nodes.len()
        }),
    ]
}

pub(super) fn witness(name: &'static str) -> Property<Scenario> {
    let condition: fn(&Scenario, &State) -> bool = match name {
        "takeover" => |_, state| any_active(state, |it| it.group.successions > 0 && !it.group.is_quorum),
        "fork" => |_, state| state.cluster.leaders().count_ones() > 1,
        "import" => |_, state| {
            let cluster = &state.cluster;
            let has_imported = |node: usize| {
                cluster.nodes[node].adopted.as_ref().is_some_and(|group| cluster.exports(node, group) != 0)
            };
            cluster.each(Bits::MAX).any(has_imported)
        },
        "three voters" => |_, state| any_active(state, |it| it.voters.count() == 3),
        "quorum write" => |_, state| state.cluster.history.committed_by_quorum.iter().any(Option::is_some),
        "recovery" => |_, state| !state.cluster.history.replaced.is_empty() && has_converged(&state.cluster),
        "forfeited write" => {
            |_, state| state.cluster.history.forfeited & state.cluster.history.committed != 0
        }
        "merge" => {
            |_, state| any_active(state, |it| !it.group.absorbed.is_empty()) && has_converged(&state.cluster)
        }
        "convergence" => {
            |_, state| state.writes_left + state.faults_left == 0 && has_converged(&state.cluster)
        }
        _ => panic!("no witness is named {name:?}"),
    };
    Property::sometimes(name, condition)
}

fn any_active(state: &State, condition: impl Fn(&Replica) -> bool) -> bool {
    state.cluster.nodes.iter().filter_map(Node::active).any(condition)
}

/// Returns whether all nodes are in sync with one leader, which has applied every write that must exist.
fn has_converged(cluster: &Cluster) -> bool {
    cluster.nodes.iter().position(|node| node.role == Role::Leader).is_some_and(|leader| {
        cluster.each(Bits::MAX).all(|node| cluster.is_in_sync(leader, node))
            && cluster.owed_writes() & !cluster.replica(leader).changed_after(0) == 0
    })
}

/// Returns whether a node has a step to take, or else the operator can merge rivals or recover a quorum
/// group.
fn can_progress(cluster: &Cluster) -> bool {
    let current = cluster.announcements();
    let is_legitimate = |command: &Command| match command {
        Command::Recover { lost, .. } => lost.is_quorum,
        Command::Merge { leader, .. } => cluster.replica(*leader).group.is_quorum,
    };
    !system_steps(cluster, &current).is_empty() || commands(cluster, &current).iter().any(is_legitimate)
}
