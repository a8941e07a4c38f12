//! Resolves the configured hosts of a DNS strategy into candidates.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Address, DnsName, Host, TransportKind};
use tokio::time::Instant;

use super::host_spec::{HostSpec, LookupMode};
use super::naptr::{Rule, rules};
use super::partial_failure::PartialFailureLog;
use super::queries::{Failures, Queries};
use super::srv::{ordered, target};
use crate::{Attempt, Candidate, Candidates, DiscoverContext, DiscoverError, RecordName, ResolveError};

/// The time limit for one DNS lookup: 3 s for NAPTR, 3 s for SRV, 5 s for addresses, and 1 s to spare.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(12);

/// The maximum number of hosts to search concurrently, so that a dead one does not use up the others' time.
/// Each search resolves several names at once.
const CONCURRENT_HOSTS_MAX: usize = 8;

/// The maximum number of SRV and NAPTR targets to resolve per host, equal to the number of control nodes in
/// the largest cluster.
const TARGETS_MAX: usize = 128;

/// The SRV name prefix of each transport, in order of preference.
const SERVICES: [(TransportKind, &str); 2] =
    [(TransportKind::Quic, "_phx._udp"), (TransportKind::Tls, "_phx._tcp")];

/// The result of the DNS search for one configured host.
struct SearchResult {
    candidates: Vec<Candidate>,
    /// Whether the host's records declare that the service is unavailable (SRV target `.`).
    denied: bool,
    attempts: Vec<Attempt>,
    failures: Failures,
}

/// A server that an SRV or NAPTR record points to.
struct Target {
    transport: TransportKind,
    name: DnsName,
    port: u16,
}

/// Searches DNS for all hosts. Candidates and journal entries follow the order of the hosts.
pub(super) async fn search(
    specs: &[HostSpec],
    failure_log: &PartialFailureLog,
    context: &DiscoverContext,
) -> Result<Candidates, DiscoverError> {
    let deadline = Instant::now() + SEARCH_TIME_MAX;
    let searches: Vec<_> = specs.iter().map(|spec| search_host(spec, context, deadline)).collect();
    let mut answers = iter(searches).buffered(CONCURRENT_HOSTS_MAX);
    let (mut found, mut denied, mut failures) = (Candidates::default(), false, Failures::default());
    while let Some(answer) = answers.next().await {
        found.extend(answer.candidates);
        denied |= answer.denied;
        failures.merge(answer.failures);
        for attempt in answer.attempts {
            context.tried(|| attempt);
        }
    }
    if !found.is_empty() {
        failure_log.log(failures.failed());
    }
    let decided = !found.is_empty() || (denied && failures.failed().is_none());
    match failures.summary() {
        Some((first, failed)) if !decided => Err(DiscoverError::Unresolved { first, failed }),
        _ => Ok(found),
    }
}

async fn search_host(spec: &HostSpec, context: &DiscoverContext, deadline: Instant) -> SearchResult {
    let mut search = Search { queries: Queries::new(context, deadline), denied: false };
    let candidates = match &spec.host {
        Host::Ip(ip) => vec![candidate(spec.address(), *ip)],
        Host::Name(name) => search.name(spec, name).await,
    };
    let denied = search.denied && candidates.is_empty();
    let (attempts, failures) = search.queries.finish();
    SearchResult { candidates, denied, attempts, failures }
}

/// The state of the DNS search for one configured host.
struct Search<'a> {
    queries: Queries<'a>,
    /// Whether an SRV record declared that the service is unavailable (target `.`).
    denied: bool,
}

impl Search<'_> {
    async fn name(&mut self, spec: &HostSpec, name: &DnsName) -> Vec<Candidate> {
        match &spec.mode {
            LookupMode::Addresses => self.addresses(spec, name).await,
            LookupMode::Services => self.services(name, &SERVICES).await,
            LookupMode::Auto if self.queries.resolver().is_local(name) => self.addresses(spec, name).await,
            LookupMode::Auto | LookupMode::Chain => {
                let mut found = self.chain(name).await;
                if found.is_empty() && !self.denied {
                    found = self.services(name, &SERVICES).await;
                }
                self.or_addresses(found, spec, name).await
            }
            LookupMode::NamedPort(port_name) => {
                let found = self.services(name, &[(TransportKind::Quic, port_name)]).await;
                self.or_addresses(found, spec, name).await
            }
        }
    }

    async fn or_addresses(
        &mut self,
        found: Vec<Candidate>,
        spec: &HostSpec,
        name: &DnsName,
    ) -> Vec<Candidate> {
        if found.is_empty() && !self.denied { self.addresses(spec, name).await } else { found }
    }

    /// Returns candidates for the A and AAAA records of `name` itself.
    async fn addresses(&mut self, spec: &HostSpec, name: &DnsName) -> Vec<Candidate> {
        let ips = self.queries.addresses(std::slice::from_ref(name)).await;
        ips.into_iter().flatten().map(|ip| candidate(spec.address(), ip)).collect()
    }

    /// Queries the SRV records of `services` under `name`, and resolves their targets.
    async fn services(&mut self, name: &DnsName, services: &[(TransportKind, &str)]) -> Vec<Candidate> {
        let mut rules = Vec::new();
        for (transport, prefix) in services {
            match RecordName::below(prefix, name) {
                Ok(owner) => rules.push(Rule::Srv(*transport, owner)),
                Err(error) => {
                    self.queries.fail(ResolveError::Failed { name: name.clone(), reason: error.to_string() });
                }
            }
        }
        self.follow(rules).await
    }

    /// Queries the NAPTR records of `name`, and follows them to candidates.
    async fn chain(&mut self, name: &DnsName) -> Vec<Candidate> {
        let records = self.queries.naptr(&name.clone().into()).await;
        self.follow(rules(&records)).await
    }

    async fn follow(&mut self, rules: Vec<Rule>) -> Vec<Candidate> {
        let owners: Vec<_> = rules
            .iter()
            .filter_map(|rule| if let Rule::Srv(_, owner) = rule { Some(owner.clone()) } else { None })
            .collect();
        let mut answers = self.queries.srv(&owners).await.into_iter();
        let mut targets = Vec::new();
        for rule in rules {
            match rule {
                Rule::Addresses(transport, name) => {
                    targets.push(Target { transport, name, port: Address::DEFAULT_PORT });
                }
                Rule::Srv(transport, _) => {
                    let records = answers.next().unwrap_or_default();
                    self.denied |= records.iter().any(crate::SrvRecord::is_denial);
                    let records = ordered(records, self.queries.context().entropy.as_ref());
                    let dialled = records.iter().filter_map(|record| {
                        Some(Target { transport, name: target(record)?, port: record.port })
                    });
                    targets.extend(dialled);
                }
            }
        }
        self.resolve(targets).await
    }

    /// Resolves `targets` into candidates, keeping their order. Each name is queried once.
    async fn resolve(&mut self, targets: Vec<Target>) -> Vec<Candidate> {
        let mut names: Vec<DnsName> = Vec::new();
        for target in &targets {
            if !names.contains(&target.name) && names.len() < TARGETS_MAX {
                names.push(target.name.clone());
            }
        }
        let answers = self.queries.addresses(&names).await;
        let ips: SortedMap<&DnsName, Vec<IpAddr>> = names.iter().zip(answers).collect();
        let mut candidates = Vec::new();
        for target in &targets {
            let address =
                Address::new(target.name.clone().into(), target.port).with_transport(target.transport);
            let ips = ips.get(&target.name).into_iter().flatten();
            candidates.extend(ips.map(|ip| candidate(address.clone(), *ip)));
            if candidates.len() >= Candidates::LENGTH_MAX {
                break;
            }
        }
        candidates
    }
}

fn candidate(address: Address, ip: IpAddr) -> Candidate {
    let socket = (ip, address.port()).into();
    Candidate { address, socket }
}
