//! The resolver abstraction, through which all host names and service records are looked up.

mod record_name;
mod records;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::pin::Pin;

use phalanx_base::DnsName;

use crate::Attempt;

pub use record_name::{RecordName, RecordNameError};
pub use records::{NaptrRecord, SrvRecord};

/// A boxed future, for traits that are used as trait objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A DNS resolver: the system's in production, or a table in a simulation.
///
/// Only [`resolve`](Self::resolve) is required. A resolver that can query other record types also implements
/// the other methods.
pub trait Resolver: Send + Sync + 'static {
    /// Returns the IP addresses of `name` in order of preference. The list is never empty.
    ///
    /// Must complete within seconds, with a result or an error. Must be cancellation safe: dropping the
    /// future ends the lookup.
    ///
    /// # Errors
    /// Returns a [`ResolveError`], which distinguishes a negative answer from a failed query.
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>>;

    /// Returns the IPv4 and IPv6 results for `name` separately. The default implementation splits the result
    /// of [`resolve`](Self::resolve); if that call fails, both families report the failure. The same rules
    /// for timeouts and cancellation apply.
    fn addresses<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, IpAnswers> {
        Box::pin(async move { IpAnswers::split(self.resolve(name).await) })
    }

    /// Returns the SRV records of `owner` in the order of the answer. The list is never empty. The default
    /// reports that there are no records. Timeouts and cancellation work as for [`resolve`](Self::resolve).
    ///
    /// # Errors
    /// Returns [`ResolveError::NoRecords`] for a negative answer, and [`ResolveError::NoAnswer`] if
    /// the query fails.
    fn srv<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<SrvRecord>, ResolveError>> {
        Box::pin(async move { Err(ResolveError::NoRecords { kind: "SRV", owner: owner.clone() }) })
    }

    /// Returns the NAPTR records of `owner` in the order of the answer. The list is never empty. The default
    /// reports that there are no records. Timeouts and cancellation work as for [`resolve`](Self::resolve).
    ///
    /// # Errors
    /// Returns [`ResolveError::NoRecords`] for a negative answer, and [`ResolveError::NoAnswer`] if
    /// the query fails.
    fn naptr<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<NaptrRecord>, ResolveError>> {
        Box::pin(async move { Err(ResolveError::NoRecords { kind: "NAPTR", owner: owner.clone() }) })
    }

    /// Returns whether `name` is known locally, for example from the hosts file. Such a name refers to a
    /// machine, so its SRV and NAPTR records are queried only if the user asks for that.
    fn is_local(&self, name: &DnsName) -> bool {
        let _ = name;
        false
    }
}

/// An error from looking up a name's IP addresses or DNS records.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The name does not exist or has no IP address.
    #[error("{name} has no IP address: check the name, or wait until it is registered")]
    NotFound {
        /// The host name that was looked up.
        name: DnsName,
    },
    /// The address lookup failed, so the name may still exist.
    #[error("cannot resolve {name}: {reason}; check the name servers")]
    Failed {
        /// The host name that was looked up.
        name: DnsName,
        /// A description of why the lookup failed.
        reason: String,
    },
    /// The name does not exist or has no record of the requested type.
    #[error("{owner} has no {kind} record: check the name, or wait until it is registered")]
    NoRecords {
        /// The record type: `SRV` or `NAPTR`.
        kind: &'static str,
        /// The DNS name that was queried.
        owner: RecordName,
    },
    /// An SRV or NAPTR query failed, so the records may still exist.
    #[error("cannot look up the {kind} records of {owner}: {reason}; check the name servers")]
    NoAnswer {
        /// The record type: `SRV` or `NAPTR`.
        kind: &'static str,
        /// The DNS name that was queried.
        owner: RecordName,
        /// A description of why the query failed.
        reason: String,
    },
}

impl ResolveError {
    /// Returns `true` for a negative answer (the name or record does not exist), and `false` for a failed
    /// query.
    #[must_use]
    pub fn is_no(&self) -> bool {
        matches!(self, Self::NotFound { .. } | Self::NoRecords { .. })
    }

    /// Returns the short form of this error for the journal, where the query is shown next to it.
    pub(crate) fn outcome(&self) -> String {
        match self {
            Self::NotFound { .. } | Self::NoRecords { .. } => NO_SUCH_RECORD.to_owned(),
            Self::Failed { reason, .. } | Self::NoAnswer { reason, .. } => reason.clone(),
        }
    }
}

/// The journal text for a negative DNS answer.
const NO_SUCH_RECORD: &str = "no such record";

/// The results of the A and AAAA queries for one name. Each is a list of addresses, which is empty for a
/// negative answer, or the error of a failed query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IpAnswers {
    /// The result of the A (IPv4) query.
    pub v4: Result<Vec<Ipv4Addr>, ResolveError>,
    /// The result of the AAAA (IPv6) query.
    pub v6: Result<Vec<Ipv6Addr>, ResolveError>,
}

impl IpAnswers {
    /// Splits a lookup result by address family, keeping the order within each family.
    #[must_use]
    pub fn split(answer: Result<Vec<IpAddr>, ResolveError>) -> Self {
        let ips = match answer {
            Ok(ips) => ips,
            Err(error) if error.is_no() => Vec::new(),
            Err(error) => return Self { v4: Err(error.clone()), v6: Err(error) },
        };
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for ip in ips {
            match ip {
                IpAddr::V4(ip) => v4.push(ip),
                IpAddr::V6(ip) => v6.push(ip),
            }
        }
        Self { v4: Ok(v4), v6: Ok(v6) }
    }

    /// Returns the journal entries for the A and AAAA queries, in that order.
    pub(crate) fn attempts(&self, name: &DnsName) -> [Attempt; 2] {
        let attempt = |kind, outcome| Attempt { kind, name: name.to_string(), outcome };
        [attempt("A", lines(&self.v4)), attempt("AAAA", lines(&self.v6))]
    }

    /// Merges both families into one non-empty list, with IPv4 first.
    ///
    /// # Errors
    /// If neither family has an address, returns the error of a failed query, or
    /// [`ResolveError::NotFound`] if both answers were negative.
    pub fn joined(self, name: &DnsName) -> Result<Vec<IpAddr>, ResolveError> {
        let (v4, v4_failure) = into_parts(self.v4);
        let (v6, v6_failure) = into_parts(self.v6);
        let ips: Vec<_> = v4.into_iter().map(IpAddr::from).chain(v6.into_iter().map(IpAddr::from)).collect();
        match v4_failure.or(v6_failure) {
            _ if !ips.is_empty() => Ok(ips),
            Some(failure) => Err(failure),
            None => Err(ResolveError::NotFound { name: name.clone() }),
        }
    }
}

fn lines<T: ToString>(answer: &Result<Vec<T>, ResolveError>) -> Result<Vec<String>, String> {
    match answer {
        Ok(ips) if ips.is_empty() => Err(NO_SUCH_RECORD.to_owned()),
        Ok(ips) => Ok(ips.iter().map(T::to_string).collect()),
        Err(error) => Err(error.outcome()),
    }
}

fn into_parts<T>(answer: Result<Vec<T>, ResolveError>) -> (Vec<T>, Option<ResolveError>) {
    match answer {
        Ok(ips) => (ips, None),
        Err(failure) => (Vec::new(), Some(failure)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_split_and_joined() {
        let name = DnsName::new("a.test").unwrap();
        let (v4, v6): (IpAddr, IpAddr) = ([10, 0, 0, 1].into(), Ipv6Addr::LOCALHOST.into());
        let split = IpAnswers::split(Ok(vec![v6, v4]));
        assert_eq!(split.joined(&name), Ok(vec![v4, v6]));
        let none = ResolveError::NotFound { name: name.clone() };
        assert_eq!(IpAnswers::split(Err(none.clone())).joined(&name), Err(none));
        let failed = ResolveError::Failed { name: name.clone(), reason: "timeout".to_owned() };
        assert_eq!(IpAnswers::split(Err(failed.clone())).joined(&name), Err(failed.clone()));
        let half = IpAnswers { v4: Err(failed.clone()), v6: Ok(vec![Ipv6Addr::LOCALHOST]) };
        assert_eq!(half.joined(&name), Ok(vec![v6]));
        let bare = IpAnswers { v4: Ok(vec![]), v6: Err(failed.clone()) };
        assert_eq!(bare.joined(&name), Err(failed));
    }

    #[tokio::test]
    async fn default_resolver_methods_report_no_records() {
        struct Addresses;
        impl Resolver for Addresses {
            fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
                Box::pin(async move { Err(ResolveError::NotFound { name: name.clone() }) })
            }
        }
        let owner = RecordName::new("_phx._udp.a.test").unwrap();
        let error = Addresses.srv(&owner).await.unwrap_err();
        assert!(error.is_no());
        assert!(error.to_string().starts_with("_phx._udp.a.test has no SRV record"), "{error}");
        assert!(Addresses.naptr(&owner).await.unwrap_err().is_no());
        assert!(!Addresses.is_local(&DnsName::new("a.test").unwrap()));
    }
}
