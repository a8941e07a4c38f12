//! A cluster of agents on a virtual network, and checks of its state.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use test_kit::{Host, Launcher, Network, within};
use tests::program;
use tokio::time::Instant;

use crate::namespaces::cli_output::Status;
use crate::namespaces::node::{Node, Role, Settings};

/// The default timeout, which is long enough to only catch hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// The guaranteed time for membership views to agree after a partition heals.
pub(crate) const AGREED_IN: Duration = Duration::from_secs(30);

/// The time within which every worker is guaranteed to have exactly one owner, counted from when the control
/// nodes agree on the membership. It applies only if few workers need a new owner.
pub(crate) const SERVED_IN: Duration = Duration::from_secs(60);

/// The agents and their network. The field order makes the agents stop before the network is removed.
pub(crate) struct Cluster {
    pub(crate) agents: Vec<Node>,
    pub(crate) net: Network,
    settings: Settings,
    /// The hosts of the planned control nodes.
    hosts: Vec<Host>,
}

/// The cluster's state before a fault, for later comparison.
pub(crate) struct Snapshot {
    generations: BTreeMap<String, String>,
    owners: BTreeMap<String, String>,
    /// The sequence number of each control node's most recent cluster event.
    numbers: BTreeMap<String, u64>,
}

impl Cluster {
    /// Creates a network with one switch per entry of `controls`, each with hosts for that many control
    /// nodes. No node is started.
    pub(crate) fn plan(controls: &[usize]) -> Self {
        let launcher = Launcher::temporary(program()).with_secrets().unwrap();
        let mut settings = Settings { launcher, ..Settings::default() };
        let net = Network::temporary(controls.len()).unwrap();
        let mut hosts = Vec::new();
        for (switch, count) in controls.iter().enumerate() {
            hosts.extend((0..*count).map(|_| net.add_host(switch).unwrap()));
        }
        let peers: Vec<String> = hosts.iter().map(|host| format!("{}:7000", host.ip)).collect();
        settings.peers = peers.join(",");
        settings.expected_controls = hosts.len();
        Self { agents: Vec::new(), net, settings, hosts }
    }

    /// Starts a cluster and waits until it is ready. Each entry of `sides` gives the number of control nodes
    /// and workers on one switch. Nodes are named `control-1`, `worker-1` and so on, from the first switch to
    /// the last.
    pub(crate) fn start(sides: &[(usize, usize)]) -> Self {
        let controls: Vec<usize> = sides.iter().map(|side| side.0).collect();
        let mut cluster = Self::plan(&controls);
        let started = Instant::now();
        for number in 1..=controls.iter().sum() {
            cluster.start_control(number);
        }
        let mut worker = 0;
        for (switch, (_, workers)) in sides.iter().enumerate() {
            for _ in 0..*workers {
                worker += 1;
                let host = cluster.net.add_host(switch).unwrap();
                cluster.start_worker(&format!("worker-{worker}"), host);
            }
        }
        cluster.agents.iter().for_each(|node| node.agent.ready_within(TIMEOUT).unwrap());
        cluster.until("the control nodes form a cluster", TIMEOUT, Self::agreed);
        cluster.until("every worker has an owner", TIMEOUT, Self::served);
        println!("{} nodes are ready {} after starting", cluster.agents.len(), seconds(started));
        cluster
    }

    /// Starts the planned control node with this number, counting from 1.
    pub(crate) fn start_control(&mut self, number: usize) {
        let host = self.hosts[number - 1].clone();
        let agent = Node::start(&self.settings, &format!("control-{number}"), Role::Control, host);
        self.agents.push(agent);
    }

    /// Starts a worker on a host.
    pub(crate) fn start_worker(&mut self, name: &str, host: Host) {
        self.agents.push(Node::start(&self.settings, name, Role::Worker, host));
    }

    /// Restricts nodes that start from now on to one transport.
    pub(crate) fn require_transport(&mut self, transport: &str) {
        self.settings.transport = Some(transport.to_owned());
        self.settings.peers.push_str(&format!(";transport={transport}"));
    }

    /// Makes nodes that start from now on detect their own advertised address.
    pub(crate) fn detect_addresses(&mut self) {
        self.settings.detect_address = true;
    }

    /// Makes control node `number` (counting from 1) the only configured peer of nodes that start from now
    /// on.
    pub(crate) fn know_only(&mut self, number: usize) {
        self.settings.peers = format!("{}:7000", self.hosts[number - 1].ip);
    }

    /// Puts each planned host behind its own NAT router.
    pub(crate) fn hide_behind_routers(&mut self) {
        let routers = std::mem::take(&mut self.hosts);
        self.hosts = routers.iter().map(|router| router.add_nat(&[7000]).unwrap()).collect();
    }

    /// Kills a node permanently.
    pub(crate) fn kill(&mut self, name: &str) {
        self.agents.retain(|agent| agent.name != name);
    }

    /// Returns the host of a control node, counting from 1.
    pub(crate) fn control_host(&self, number: usize) -> Host {
        self.hosts[number - 1].clone()
    }

    /// Returns the IP addresses of all nodes except those on `host`.
    pub(crate) fn others(&self, host: &Host) -> Vec<Ipv4Addr> {
        self.agents.iter().map(|agent| agent.host.ip).filter(|ip| *ip != host.ip).collect()
    }

    pub(crate) fn agent(&self, name: &str) -> &Node {
        self.agents.iter().find(|agent| agent.name == name).unwrap()
    }

    pub(crate) fn controls(&self) -> impl Iterator<Item = &Node> {
        self.agents.iter().filter(|agent| agent.role == Role::Control)
    }

    /// Polls `holds` until it returns `Ok`, and returns the elapsed time. Panics with the nodes' logs after
    /// `timeout`.
    pub(crate) fn until(
        &self,
        what: &str,
        timeout: Duration,
        holds: impl Fn(&Self) -> Result<(), String>,
    ) -> Duration {
        let started = Instant::now();
        within(timeout, what, || holds(self));
        Instant::now() - started
    }

    fn statuses(&self) -> Result<Vec<(&Node, Status)>, String> {
        let status_of =
            |agent: &'_ Node| agent.status().ok_or_else(|| format!("{} does not respond", agent.name));
        self.controls().map(|agent| Ok((agent, status_of(agent)?))).collect()
    }

    /// Checks that every control node is ready and sees all control nodes as alive and active, with the same
    /// generations.
    pub(crate) fn agreed(&self) -> Result<(), String> {
        let statuses = self.statuses()?;
        let names: Vec<&str> = self.controls().map(|agent| agent.name.as_str()).collect();
        for (agent, status) in &statuses {
            if !status.ready || !status.majority {
                return Err(format!("{}: {}", agent.name, status.explanation));
            }
            let is_unhealthy = |member: &&crate::namespaces::cli_output::Member| {
                member.liveness != "alive" || member.state.as_deref() != Some("active")
            };
            if let Some(member) = status.members.iter().find(is_unhealthy) {
                return Err(format!("{} sees {member:?}", agent.name));
            }
            let mut members: Vec<&str> = status.members.iter().map(|member| member.node.as_str()).collect();
            members.sort_unstable();
            if members != names {
                return Err(format!("{} sees {members:?}", agent.name));
            }
        }
        match statuses.windows(2).find(|pair| pair[0].1.members != pair[1].1.members) {
            Some(pair) => Err(format!("{} and {} see different generations", pair[0].0.name, pair[1].0.name)),
            None => Ok(()),
        }
    }

    /// Checks that every node has exactly one owner, on which the control nodes and the worker itself agree.
    pub(crate) fn served(&self) -> Result<(), String> {
        self.owners().map(drop)
    }

    /// Returns the owner of each node, or the first inconsistency found.
    fn owners(&self) -> Result<BTreeMap<String, String>, String> {
        let mut owners: Option<BTreeMap<String, String>> = None;
        for agent in self.controls() {
            let listing = agent.listing().ok_or_else(|| format!("{} does not respond", agent.name))?;
            let listed = listing.owners().map_err(|reason| format!("{}: {reason}", agent.name))?;
            if owners.as_ref().is_some_and(|owners| *owners != listed) {
                return Err(format!("{} lists {listed:?} instead of {owners:?}", agent.name));
            }
            owners = Some(listed);
        }
        let owners = owners.unwrap_or_default();
        if owners.len() != self.agents.len() {
            return Err(format!("only these nodes have an owner: {owners:?}"));
        }
        // A node list shows each worker once even if two control nodes host it, so also sum the hosted
        // counts.
        let hosted: usize = self.statuses()?.iter().map(|(_, status)| status.hosted).sum();
        if hosted != self.agents.len() {
            return Err(format!("{hosted} proxies for {} nodes", self.agents.len()));
        }
        for worker in self.agents.iter().filter(|agent| agent.role == Role::Worker) {
            let owner = worker.status().and_then(|status| status.owner);
            if owner.as_ref() != owners.get(&worker.name) {
                return Err(format!(
                    "{} reports the owner {owner:?}, which does not match {owners:?}",
                    worker.name
                ));
            }
        }
        Ok(owners)
    }

    /// Checks that every worker is ready and has an owner on its own switch.
    pub(crate) fn served_locally(&self) -> Result<(), String> {
        for worker in self.agents.iter().filter(|agent| agent.role == Role::Worker) {
            let status = worker.status().ok_or_else(|| format!("{} does not respond", worker.name))?;
            let is_local = |owner: &String| self.agent(owner).host.switch == worker.host.switch;
            if !status.ready || !status.owner.as_ref().is_some_and(is_local) {
                return Err(format!(
                    "{} has the owner {:?}: {}",
                    worker.name, status.owner, status.explanation
                ));
            }
        }
        Ok(())
    }

    /// Checks that the control node `who` reports each of `others` with the given liveness.
    pub(crate) fn sees(&self, who: &str, others: &[&str], liveness: &str) -> Result<(), String> {
        let status = self.agent(who).status().ok_or_else(|| format!("{who} does not respond"))?;
        let differs = |member: &&crate::namespaces::cli_output::Member| {
            others.contains(&member.node.as_str()) && member.liveness != liveness
        };
        match status.members.iter().find(differs) {
            Some(member) => Err(format!("{who} sees {} as {}", member.node, member.liveness)),
            None => Ok(()),
        }
    }

    /// Checks that the control node `other` responds to queries from the control node `who`.
    pub(crate) fn reaches(&self, who: &str, other: &str) -> Result<(), String> {
        let listing = self.agent(who).listing().ok_or_else(|| format!("{who} does not respond"))?;
        if listing.is_unreachable(other) { Err(format!("{who} cannot reach {other}")) } else { Ok(()) }
    }

    /// Captures the current owners, generations and event numbers.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let generation = |agent: &Node| (agent.name.clone(), agent.status().unwrap().generation);
        let number = |agent: &Node| agent.events(0).last().map_or(0, |event| event.number);
        Snapshot {
            owners: self.owners().unwrap(),
            generations: self.agents.iter().map(generation).collect(),
            numbers: self.controls().map(|agent| (agent.name.clone(), number(agent))).collect(),
        }
    }

    /// Returns the events of the given kinds on the control node `who` since `before`, each as its kind and
    /// node.
    pub(crate) fn events_since(&self, before: &Snapshot, who: &str, kinds: &[&str]) -> Vec<String> {
        let events = self.agent(who).events(before.numbers[who]);
        let matching = events.into_iter().filter(|event| kinds.contains(&event.event.as_str()));
        matching
            .map(|event| [event.event, event.node.unwrap_or_default()].join(" ").trim().to_owned())
            .collect()
    }

    /// Asserts that no node has exited or restarted since `before`.
    pub(crate) fn assert_no_restarts(&mut self, before: &Snapshot) {
        for agent in &mut self.agents {
            agent.agent.check_running().unwrap();
            let generation = agent.status().unwrap().generation;
            assert_eq!(
                generation, before.generations[&agent.name],
                "{} should not have restarted",
                agent.name
            );
        }
    }

    /// Waits for the cluster to recover from a healed partition within the guaranteed times, and returns a
    /// summary of the timings.
    pub(crate) fn healed(&mut self, before: &Snapshot) -> String {
        let agreed = self.until("the views agree after healing", AGREED_IN, Self::agreed);
        let served = agreed + self.until("each worker has one owner after healing", SERVED_IN, Self::served);
        self.assert_no_restarts(before);
        format!(
            "views agreed after {:.1} s, every worker had an owner after {:.1} s",
            agreed.as_secs_f64(),
            served.as_secs_f64()
        )
    }

    /// Waits until every worker has the same owner as in `before`, which must happen once the hash ring is
    /// restored. Returns a line that says how long this took.
    pub(crate) fn settled(&mut self, before: &Snapshot) -> String {
        let settled = self.until("every worker is back at its previous owner", SERVED_IN, |cluster| {
            let owners = cluster.owners()?;
            if owners == before.owners {
                return Ok(());
            }
            Err(format!("{owners:?} instead of {:?}", before.owners))
        });
        self.assert_no_restarts(before);
        format!("back at its previous owner {:.1} s later", settled.as_secs_f64())
    }
}

/// Formats the time elapsed since `since` in seconds.
pub(crate) fn seconds(since: Instant) -> String {
    format!("{:.1} s", (Instant::now() - since).as_secs_f64())
}
