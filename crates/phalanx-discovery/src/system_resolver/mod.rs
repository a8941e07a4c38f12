//! A resolver that uses hickory with the operating system's DNS configuration.
//!
//! It follows the C library's `files dns` order: a name in the hosts file is never sent to a name server. So
//! an unreachable name server does not delay a cluster on one machine or in one rack.

mod hosts;
#[cfg(all(unix, not(any(target_os = "android", target_vendor = "apple"))))]
mod resolv_conf;
mod servers;

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, select};
use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use phalanx_base::DnsName;
use tokio::time::timeout;

use crate::invalid_lines::InvalidLineLog;
use crate::{BoxFuture, IpAnswers, NaptrRecord, RecordName, ResolveError, Resolver, SrvRecord};
use servers::Servers;

/// The timeout for one DNS lookup, equal to a strategy's default refresh interval.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(5);

/// How long to wait for the second address family after the first has answered. Some name servers never
/// answer AAAA queries. This is longer than the 50 ms of RFC 8305, because no user is waiting for a page to
/// load.
const SECOND_FAMILY_GRACE: Duration = Duration::from_millis(500);

/// The maximum time to cache a negative answer. It is short because names appear while a cluster forms.
const NEGATIVE_TTL_MAX: Duration = Duration::from_secs(1);

/// The number of DNS answers to cache, each for its TTL.
const CACHE_SIZE: u64 = 1024;

/// The maximum number of records to use from one DNS answer. An answer can be as large as 64 KiB. The limit
/// is twice the number of candidates that a node dials.
const ANSWERS_MAX: usize = 1024;

/// The maximum number of concurrent queries per name server: eight hosts with eight names each, for both
/// address families.
const QUERIES_MAX: usize = 128;

/// The maximum length of a CNAME chain to follow for SRV records. Hickory follows CNAMEs for other record
/// types itself.
const ALIASES_MAX: usize = 8;

/// A resolver that follows the operating system's configuration: first the hosts file, which is read at each
/// lookup, then the name servers and search list. It queries A and AAAA concurrently and returns IPv4
/// addresses first. All name servers are queried, so a negative answer or failure from one does not hide
/// another's records.
///
/// Answers are cached for their TTL, and negative answers for at most a second. The configuration is read at
/// the first lookup and again after a failed one, so it may change while the node runs. An invalid line in a
/// configuration file is ignored with one warning. Must be used within a tokio runtime.
pub struct SystemResolver {
    /// The name servers to query instead of the system's.
    servers: Option<Vec<SocketAddr>>,
    hosts: ConfigFile,
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "some platforms have no resolv.conf"))]
    resolv_conf: ConfigFile,
    /// The name server clients, created on first use. A node that uses only IP addresses needs none.
    dns: Mutex<Option<Servers>>,
}

/// A system configuration file, and its invalid lines that have already been logged.
struct ConfigFile {
    path: PathBuf,
    invalid_lines: InvalidLineLog,
}

impl From<PathBuf> for ConfigFile {
    fn from(path: PathBuf) -> Self {
        Self { path, invalid_lines: InvalidLineLog::default() }
    }
}

impl Default for SystemResolver {
    fn default() -> Self {
        Self {
            servers: None,
            hosts: hosts::path().into(),
            resolv_conf: PathBuf::from("/etc/resolv.conf").into(),
            dns: Mutex::default(),
        }
    }
}

impl SystemResolver {
    /// Creates a resolver. The system's configuration is not read until the first lookup.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a resolver that queries only `server`, over UDP, or over TCP if an answer is too large. It
    /// ignores this machine's hosts file and search list.
    #[must_use]
    pub fn with_server(server: SocketAddr) -> Self {
        Self::with_servers([server])
    }

    /// Creates a resolver that queries only `servers`, which may each know different names. See
    /// [`with_server`](Self::with_server).
    #[must_use]
    pub fn with_servers(servers: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self { servers: Some(servers.into_iter().collect()), ..Self::default() }
    }

    fn dns(&self) -> Result<Servers, NetError> {
        let mut dns = self.dns.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(dns) = dns.as_ref() {
            return Ok(dns.clone());
        }
        let (config, mut options) = match &self.servers {
            None => self.system_config()?,
            Some(servers) => (config_for_servers(servers), ResolverOpts::default()),
        };
        // Disable hickory's own use of the hosts file, because `hosts_file` reads that file at each lookup.
        options.use_hosts_file = ResolveHosts::Never;
        options.negative_max_ttl = Some(NEGATIVE_TTL_MAX);
        options.cache_size = CACHE_SIZE;
        options.max_active_requests = QUERIES_MAX;
        Ok(dns.insert(Servers::new(&config, &options)?).clone())
    }

    /// Reads this machine's name servers and search list from `resolv.conf`.
    #[cfg(all(unix, not(any(target_os = "android", target_vendor = "apple"))))]
    fn system_config(&self) -> Result<(ResolverConfig, ResolverOpts), NetError> {
        let ConfigFile { path, invalid_lines } = &self.resolv_conf;
        // The C library treats a missing file as empty.
        let text = hosts::read(path).unwrap_or_else(|error| {
            tracing::debug!(file = %path.display(), %error, "cannot read the name server configuration");
            Vec::new()
        });
        let (usable, lines) = resolv_conf::usable(&text);
        invalid_lines.report(path, lines);
        hickory_resolver::system_conf::parse_resolv_conf(usable)
    }

    /// Reads this machine's name servers and search list from the platform's settings.
    #[cfg(not(all(unix, not(any(target_os = "android", target_vendor = "apple")))))]
    fn system_config(&self) -> Result<(ResolverConfig, ResolverOpts), NetError> {
        Ok(hickory_resolver::system_conf::read_system_conf()?)
    }

    /// Makes the next lookup read the system's DNS configuration again.
    fn reset_dns(&self) {
        if self.servers.is_none() {
            *self.dns.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    /// Returns the addresses that the hosts file lists for `name`, or none if custom name servers are used.
    fn hosts_file(&self, name: &DnsName) -> Vec<IpAddr> {
        if self.servers.is_some() {
            return Vec::new();
        }
        let ConfigFile { path, invalid_lines } = &self.hosts;
        let Ok(text) = hosts::read(path) else { return Vec::new() };
        let (found, lines) = hosts::addresses(&text, name);
        invalid_lines.report(path, lines);
        found
    }

    async fn lookup(&self, name: &DnsName) -> IpAnswers {
        let fail = |reason: String| ResolveError::Failed { name: name.clone(), reason };
        let parsed = match Name::from_ascii(name.as_str()) {
            Ok(parsed) => parsed,
            Err(error) => return IpAnswers::split(Err(fail(error.to_string()))),
        };
        let known = self.hosts_file(name);
        if !known.is_empty() {
            return IpAnswers::split(Ok(known));
        }
        let dns = match self.dns() {
            Ok(dns) => dns,
            Err(error) => return IpAnswers::split(Err(fail(error.to_string()))),
        };
        let (v4, v6) = both_families(|family| dns.lookup(parsed.clone(), family)).await;
        let answers = IpAnswers {
            v4: v4.map(|ips| ips.into_iter().filter_map(ipv4).collect()).map_err(fail),
            v6: v6.map(|ips| ips.into_iter().filter_map(ipv6).collect()).map_err(fail),
        };
        if answers.clone().joined(name).is_err_and(|error| !error.is_no()) {
            self.reset_dns();
        }
        answers
    }

    /// Queries the records of one type for `owner`, and converts them with `read`.
    async fn records<T>(
        &self,
        owner: &RecordName,
        kind: &'static str,
        record_type: RecordType,
        read: fn(&RData) -> Option<T>,
    ) -> Result<Vec<T>, ResolveError> {
        let fail = |reason: String| ResolveError::NoAnswer { kind, owner: owner.clone(), reason };
        let name = Name::from_ascii(owner.as_str()).map_err(|error| fail(error.to_string()))?;
        let dns = self.dns().map_err(|error| fail(error.to_string()))?;
        let found = match timeout(LOOKUP_TIME_MAX, rdata(&dns, name, record_type)).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) if error.is_no_records_found() => Vec::new(),
            Ok(Err(error)) => {
                self.reset_dns();
                return Err(fail(error.to_string()));
            }
            Err(_) => {
                self.reset_dns();
                return Err(fail(timeout_message()));
            }
        };
        let records: Vec<_> = found.iter().filter_map(read).take(ANSWERS_MAX).collect();
        if records.is_empty() {
            Err(ResolveError::NoRecords { kind, owner: owner.clone() })
        } else {
            Ok(records)
        }
    }
}

impl Resolver for SystemResolver {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move { self.lookup(name).await.joined(name) })
    }

    fn addresses<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, IpAnswers> {
        Box::pin(self.lookup(name))
    }

    fn srv<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<SrvRecord>, ResolveError>> {
        Box::pin(self.records(owner, "SRV", RecordType::SRV, |data| match data {
            RData::SRV(srv) => Some(SrvRecord {
                priority: srv.priority,
                weight: srv.weight,
                port: srv.port,
                target: srv.target.to_ascii(),
            }),
            _ => None,
        }))
    }

    fn naptr<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<NaptrRecord>, ResolveError>> {
        Box::pin(self.records(owner, "NAPTR", RecordType::NAPTR, |data| match data {
            RData::NAPTR(naptr) => Some(NaptrRecord {
                order: naptr.order,
                preference: naptr.preference,
                flags: text(&naptr.flags),
                services: text(&naptr.services),
                regexp: text(&naptr.regexp),
                replacement: naptr.replacement.to_ascii(),
            }),
            _ => None,
        }))
    }

    fn is_local(&self, name: &DnsName) -> bool {
        let is_localhost = Name::from_ascii(name.as_str()).is_ok_and(|name| name.is_localhost());
        is_localhost || !self.hosts_file(name).is_empty()
    }
}

impl std::fmt::Debug for SystemResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SystemResolver").field("servers", &self.servers).finish_non_exhaustive()
    }
}

/// Returns a resolver configuration that has only these name servers.
fn config_for_servers(servers: &[SocketAddr]) -> ResolverConfig {
    let server = |server: &SocketAddr| {
        let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
            connection.port = server.port();
            connection
        });
        NameServerConfig::new(server.ip(), true, connections.into())
    };
    ResolverConfig::from_parts(None, Vec::new(), servers.iter().map(server).collect())
}

/// Returns the record data of a query's answer. Hickory treats an SRV target as an alias and so finds no SRV
/// records behind a real CNAME; this function follows those CNAMEs itself.
async fn rdata(dns: &Servers, mut name: Name, record_type: RecordType) -> Result<Vec<RData>, NetError> {
    for _ in 0..ALIASES_MAX {
        let data = |lookup: Lookup| lookup.answers().iter().map(|record| record.data.clone()).collect();
        let none = match dns.lookup(name.clone(), record_type).await {
            Err(error) if record_type == RecordType::SRV && error.is_no_records_found() => error,
            answer => return answer.map(data),
        };
        let aliases = dns.lookup(name, RecordType::CNAME).await?;
        let alias = aliases.answers().iter().find_map(|record| match &record.data {
            RData::CNAME(alias) => Some(alias.0.clone()),
            _ => None,
        });
        name = alias.ok_or(none)?;
    }
    Err(NetError::Message("too many CNAME aliases"))
}

fn ipv4(ip: IpAddr) -> Option<std::net::Ipv4Addr> {
    if let IpAddr::V4(ip) = ip { Some(ip) } else { None }
}

fn ipv6(ip: IpAddr) -> Option<std::net::Ipv6Addr> {
    if let IpAddr::V6(ip) = ip { Some(ip) } else { None }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn timeout_message() -> String {
    format!("no answer within {} s", LOOKUP_TIME_MAX.as_secs())
}

fn addresses(lookup: &Lookup) -> impl Iterator<Item = IpAddr> {
    lookup.answers().iter().filter_map(|record| record.data.ip_addr())
}

/// Awaits the query for one address family. Returns its addresses, an empty list for a negative answer, or
/// the reason for a failure.
async fn one_family(lookup: impl Future<Output = Result<Lookup, NetError>>) -> Result<Vec<IpAddr>, String> {
    match timeout(LOOKUP_TIME_MAX, lookup).await {
        Ok(Ok(lookup)) => Ok(addresses(&lookup).take(ANSWERS_MAX).collect()),
        Ok(Err(error)) if error.is_no_records_found() => Ok(Vec::new()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(timeout_message()),
    }
}

/// The results of the A and AAAA queries, in that order.
type Families = (Result<Vec<IpAddr>, String>, Result<Vec<IpAddr>, String>);

/// Queries A and AAAA concurrently. Once one family has addresses, waits only `SECOND_FAMILY_GRACE` for the
/// other.
async fn both_families<F>(lookup: impl Fn(RecordType) -> F) -> Families
where
    F: Future<Output = Result<Lookup, NetError>>,
{
    let (v4, v6) = (pin!(one_family(lookup(RecordType::A))), pin!(one_family(lookup(RecordType::AAAA))));
    let timed_out = || Err("no answer".to_owned());
    let grace = |first: &Result<Vec<IpAddr>, String>| match first {
        Ok(ips) if !ips.is_empty() => SECOND_FAMILY_GRACE,
        _ => LOOKUP_TIME_MAX,
    };
    match select(v4, v6).await {
        Either::Left((v4, v6)) => {
            let v6 = timeout(grace(&v4), v6).await.unwrap_or_else(|_| timed_out());
            (v4, v6)
        }
        Either::Right((v6, v4)) => {
            let v4 = timeout(grace(&v6), v4).await.unwrap_or_else(|_| timed_out());
            (v4, v6)
        }
    }
}

#[cfg(test)]
mod tests;
