//! Checks that the control nodes can discover, reach and work with each other.

use phalanx::MetricFamily;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};

use super::{Facts, Finding, name_list};
use crate::{Formation, Liveness};

/// Reports a cluster that has not formed because expected control nodes are missing.
pub(super) fn formation(facts: &Facts) -> Vec<Finding> {
    let Some(control) = facts.control() else { return Vec::new() };
    let (seen, expected) = match control.formation {
        Formation::Formed => return Vec::new(),
        Formation::Forming { seen, expected } | Formation::GaveUp { seen, expected } => (seen, expected),
    };
    let description = format!("The cluster has not formed: {seen} of {expected} control nodes have joined.");
    let remedy = "Start the remaining control nodes. If they are running, use `phalanx discover` to check \
         whether this node finds them.";
    vec![Finding::new("not-formed", Vec::new(), description, remedy)]
}

/// Reports control nodes that cannot reach a majority.
pub(super) fn majority(facts: &Facts) -> Vec<Finding> {
    let mut minority = facts.nodes_where("phalanx_majority", &[], |sum| sum == 0.0);
    if minority.is_empty()
        && let (Some(control), Some(status)) = (facts.control(), &facts.status)
        && !control.majority
    {
        minority.push(status.node.node.to_string());
    }
    if minority.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "A majority of the control nodes is unreachable from {}. These nodes do not move workers or \
         schedule jobs.",
        name_list(&minority)
    );
    let remedy = "Start the control nodes that are down, or repair the network between them. Use `phalanx \
         remove` for any that will not return.";
    vec![Finding::new("no-majority", minority, description, remedy)]
}

/// Reports control nodes that are down.
pub(super) fn members(facts: &Facts) -> Vec<Finding> {
    let members = facts.control().map(|control| &control.members[..]).unwrap_or_default();
    let down = members.iter().filter(|member| member.liveness == Liveness::Down);
    let down: Vec<String> = down.map(|member| member.node.node.to_string()).collect();
    if down.is_empty() {
        return Vec::new();
    }
    let description = format!("These control nodes are down: {}.", name_list(&down));
    let remedy = "Restart them, or remove them with `phalanx remove`.";
    vec![Finding::new("control-node-down", down, description, remedy)]
}

/// Reports pairs of control nodes that both respond but have no link to each other. A link is recognized by
/// its round-trip time metric.
pub(super) fn links(facts: &Facts) -> Vec<Finding> {
    let mut linked: SortedMap<&str, SortedSet<&str>> = SortedMap::new();
    for node in facts.sums("phalanx_majority", &[]).into_keys() {
        let family =
            facts.metrics[node].iter().find(|family| family.name == "phalanx_peer_round_trip_seconds");
        let Some(family) = family else { continue };
        let peers = family.series.iter().filter_map(|series| series.labels.first());
        linked.insert(node.as_str(), peers.map(String::as_str).collect());
    }
    let (mut pairs, mut about) = (Vec::new(), SortedSet::new());
    for (one, peers_of_one) in &linked {
        for (other, peers_of_other) in linked.iter().filter(|(other, _)| *other > one) {
            if !peers_of_one.contains(other) && !peers_of_other.contains(one) {
                pairs.push(format!("{one} and {other}"));
                about.extend([(*one).to_owned(), (*other).to_owned()]);
            }
        }
    }
    if pairs.is_empty() {
        return Vec::new();
    }
    let description =
        format!("These control nodes are running, but have no link to each other: {}.", name_list(&pairs));
    let remedy = "Check the firewall and the routes between them, and their advertised addresses. Until then, calls between \
         them depend on a third control node as a relay.";
    vec![Finding::new("control-link-down", about.into_iter().collect(), description, remedy)]
}

/// Reports discovery strategies that fail.
pub(super) fn discovery(facts: &Facts) -> Vec<Finding> {
    let own = facts.control().map(|control| &control.discovery[..]).unwrap_or_default();
    let errors =
        own.iter().filter_map(|strategy| Some(format!("{}: {}", strategy.name, strategy.error.as_ref()?)));
    let errors: Vec<String> = errors.collect();
    let failing = facts.nodes_where("phalanx_discovery_failed", &[], |sum| sum > 0.0);
    if errors.is_empty() && failing.is_empty() {
        return Vec::new();
    }
    let description = match &errors[..] {
        [] => format!("Discovery is failing on {}.", name_list(&failing)),
        errors => format!("Discovery is failing: {}.", errors.join("; ")),
    };
    let remedy =
        "Test the strategy's address with `phalanx discover`, which shows each query and its response.";
    vec![Finding::new("discovery-fails", failing, description, remedy)]
}

/// Reports handshakes that were refused because of a wrong secret.
pub(super) fn secrets(facts: &Facts) -> Vec<Finding> {
    let refusing = facts.nodes_where("phalanx_handshakes_refused_total", &["wrong_secret"], |sum| sum > 0.0);
    if refusing.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "Nodes or operators with the wrong secret have tried to connect to {}.",
        name_list(&refusing)
    );
    let remedy =
        "Find their addresses in the logs of these nodes. Give them this cluster's secret, or block them.";
    vec![Finding::new("wrong-secret", refusing, description, remedy).past()]
}

/// Reports control nodes whose clock is off by ten minutes or more, or by one minute if there are schedules.
pub(super) fn clocks(facts: &Facts) -> Vec<Finding> {
    let mut ahead = facts.sums("phalanx_clock_ahead_seconds", &[]);
    let mut times: Vec<_> = facts.sums("phalanx_schedule_time_seconds", &[]).into_iter().collect();
    // A node that knows no schedules reports 0.
    times.retain(|(_, time)| *time > 0.0);
    times.shared_sort_by(|a, b| a.1.total_cmp(&b.1));
    if let Some(&(_, median)) = times.get(times.len() / 2)
        && ahead.values().all(|seconds| *seconds == 0.0)
    {
        ahead.extend(times.into_iter().map(|(node, time)| (node, time - median)));
    }
    let wrong: SortedMap<String, i64> = ahead
        .into_iter()
        .filter(|(_, seconds)| seconds.abs() >= 60.0)
        .map(|(node, seconds)| (node.to_string(), (seconds / 60.0).round() as i64))
        .collect();
    if wrong.is_empty() {
        return Vec::new();
    }
    let describe = |(node, minutes): (&String, &i64)| {
        let side = if *minutes > 0 { "ahead" } else { "behind" };
        let unit = if minutes.abs() == 1 { "minute" } else { "minutes" };
        format!("{node} is {} {unit} {side}", minutes.unsigned_abs())
    };
    let description = format!(
        "The clocks of the control nodes differ: {}.",
        wrong.iter().map(describe).collect::<Vec<_>>().join(", ")
    );
    let remedy = "Correct the wrong clock, and keep it synchronized with a time service such as NTP.";
    vec![Finding::new("clocks-apart", wrong.into_keys().collect(), description, remedy)]
}

/// Returns the version in a node's metrics.
pub(crate) fn build_version(families: &[MetricFamily]) -> Option<&str> {
    let info = families.iter().find(|family| family.name == "phalanx_build_info")?;
    let at = info.labels.iter().position(|label| label == "version")?;
    info.series.first()?.labels.get(at).map(String::as_str)
}

/// Reports a cluster whose nodes run different versions.
pub(super) fn versions(facts: &Facts) -> Vec<Finding> {
    let mut nodes: SortedMap<&str, Vec<String>> = SortedMap::new();
    for (node, families) in &facts.metrics {
        if let Some(version) = build_version(families) {
            nodes.entry(version).or_default().push(node.to_string());
        }
    }
    let numbers = |version: &&str| version.split(['.', '-']).map(|part| part.parse::<u64>().ok()).collect();
    let newest = nodes.keys().copied().max_by_key::<Vec<_>, _>(numbers);
    let Some(newest) = newest.filter(|_| nodes.len() > 1) else { return Vec::new() };
    let describe = |(version, nodes): (&&str, &Vec<String>)| format!("{version} on {}", name_list(nodes));
    let description = format!(
        "Nodes are running different versions: {}.",
        nodes.iter().map(describe).collect::<Vec<_>>().join("; ")
    );
    let older = nodes.into_iter().filter(|(version, _)| *version != newest).flat_map(|(_, nodes)| nodes);
    let remedy = "This is normal during an upgrade. Finish the upgrade: features of the newer version are \
         unavailable until all nodes run it.";
    vec![Finding::new("mixed-versions", older.collect(), description, remedy)]
}

/// Reports the control nodes that keep an upgrade from being complete, including those that are down.
#[cfg(feature = "json")]
pub(super) fn held_back(facts: &Facts) -> Vec<Finding> {
    let Some(versions) = &facts.versions else { return Vec::new() };
    let nodes: Vec<String> = versions.holding_back().map(|member| member.node.clone()).collect();
    if nodes.is_empty() {
        return Vec::new();
    }

    let reasons: Vec<String> = versions.holding_back().map(ToString::to_string).collect();
    let description = format!(
        "These control nodes hold the upgrade back: {}. Newer features wait for them, and versions before {} are refused.",
        name_list(&reasons),
        versions.minimum
    );
    let remedy = "Start each with the newest version, or run `phalanx remove NODE` if it is gone for good.";
    vec![Finding::new("upgrade-held-back", nodes, description, remedy)]
}

/// Reports the control nodes without services, if others have them.
#[cfg(feature = "json")]
pub(super) fn without_services(facts: &Facts) -> Vec<Finding> {
    let Some(versions) = &facts.versions else { return Vec::new() };
    let lacking = versions.members.iter().filter(|member| !member.has_services);
    let nodes: Vec<String> = lacking.map(|member| member.node.clone()).collect();
    if nodes.is_empty() || nodes.len() == versions.members.len() {
        return Vec::new();
    }

    let description = format!(
        "These control nodes were built without services: {}. A cluster that has batches, schedules, jobs or data sets stops \
         such nodes, and a cluster that has none refuses new ones.",
        name_list(&nodes)
    );
    let remedy = "Restart each with a build on the crate `phalanx`, or run `phalanx remove NODE` if it is gone for good.";
    vec![Finding::new("node-without-services", nodes, description, remedy)]
}
