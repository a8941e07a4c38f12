//! Runs DNS queries under a deadline, and records their results and failures.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::iter;
use phalanx_base::DnsName;
use tokio::time::{Instant, timeout_at};

use super::random::shuffle;
use crate::{
    Attempt, DiscoverContext, IpAnswers, NaptrRecord, RecordName, ResolveError, Resolver, SrvRecord,
};

/// The timeout for NAPTR and SRV queries. It is short because some name servers drop queries of unknown
/// types, and the fallback query must still have time to run.
const RECORDS_TIME_MAX: Duration = Duration::from_secs(3);

/// The maximum number of concurrent name resolutions per host: enough that one dead name delays few others,
/// but not enough to flood a name server.
const CONCURRENT_NAMES_MAX: usize = 8;

/// The sequence of DNS queries for one configured host.
pub(super) struct Queries<'a> {
    context: &'a DiscoverContext,
    deadline: Instant,
    attempts: Vec<Attempt>,
    failures: Failures,
}

/// The failed queries and negative answers of a DNS search.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The error of the first query that got no answer.
    failed: Option<ResolveError>,
    /// The last DNS answer which said that a name or record does not exist. After a NAPTR lookup and its
    /// fallbacks, this is the answer for the name closest to the one that the user configured.
    negative: Option<ResolveError>,
    count: usize,
}

impl Failures {
    fn add(&mut self, error: ResolveError) {
        self.count += 1;
        if error.is_no() {
            self.negative = Some(error);
        } else {
            self.failed.get_or_insert(error);
        }
    }

    /// Adds the failures of the next host.
    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.failed = self.failed.take().or(other.failed);
        self.negative = self.negative.take().or(other.negative);
    }

    /// Returns the error of the first query that got no answer.
    pub(super) fn failed(&self) -> Option<&ResolveError> {
        self.failed.as_ref()
    }

    /// Returns the most informative error, preferring a failure to a negative answer, and the total number of
    /// errors.
    pub(super) fn summary(self) -> Option<(ResolveError, usize)> {
        self.failed.or(self.negative).map(|error| (error, self.count))
    }
}

impl<'a> Queries<'a> {
    pub(super) fn new(context: &'a DiscoverContext, deadline: Instant) -> Self {
        Self { context, deadline, attempts: Vec::new(), failures: Failures::default() }
    }

    pub(super) fn resolver(&self) -> &dyn Resolver {
        self.context.resolver.as_ref()
    }

    pub(super) fn context(&self) -> &DiscoverContext {
        self.context
    }

    /// Returns the queries that were made, in order, and their failures.
    pub(super) fn finish(self) -> (Vec<Attempt>, Failures) {
        (self.attempts, self.failures)
    }

    /// Records an error that occurred before a query could be sent.
    pub(super) fn fail(&mut self, error: ResolveError) {
        self.failures.add(error);
    }

    /// Queries the NAPTR records of `owner`. Records a failure and returns an empty list if there are none.
    pub(super) async fn naptr(&mut self, owner: &RecordName) -> Vec<NaptrRecord> {
        let answer = timeout_at(self.records_deadline(), self.resolver().naptr(owner)).await;
        let timed_out = |_| Err(records_timeout_error("NAPTR", owner));
        self.log_records("NAPTR", owner, answer.unwrap_or_else(timed_out))
    }

    /// Queries the SRV records of all `owners` concurrently.
    pub(super) async fn srv(&mut self, owners: &[RecordName]) -> Vec<Vec<SrvRecord>> {
        let end = self.records_deadline();
        let answers = join_all(owners.iter().map(|owner| timeout_at(end, self.resolver().srv(owner)))).await;
        let recorded = answers.into_iter().zip(owners).map(|(answer, owner)| {
            let timed_out = |_| Err(records_timeout_error("SRV", owner));
            self.log_records("SRV", owner, answer.unwrap_or_else(timed_out))
        });
        recorded.collect()
    }

    /// Resolves `names`, several at a time. Each address family is shuffled so that nodes do not all dial the
    /// same address first. IPv4 comes first, so a network without IPv6 routing causes no delay.
    pub(super) async fn addresses(&mut self, names: &[DnsName]) -> Vec<Vec<IpAddr>> {
        let (resolver, deadline) = (self.context.resolver.as_ref(), self.deadline);
        let lookups = names.iter().map(|name| async move {
            let timed_out = |_| IpAnswers::split(Err(address_timeout_error(name)));
            timeout_at(deadline, resolver.addresses(name)).await.unwrap_or_else(timed_out)
        });
        // Collected first, because a stream that borrows a closure is not `Send` for every lifetime.
        let lookups: Vec<_> = lookups.collect();
        let answers: Vec<IpAnswers> = iter(lookups).buffered(CONCURRENT_NAMES_MAX).collect().await;
        answers.into_iter().zip(names).map(|(answer, name)| self.log_addresses(name, answer)).collect()
    }

    fn records_deadline(&self) -> Instant {
        self.deadline.min(Instant::now() + RECORDS_TIME_MAX)
    }

    fn log_records<T: ToString>(
        &mut self,
        kind: &'static str,
        owner: &RecordName,
        answer: Result<Vec<T>, ResolveError>,
    ) -> Vec<T> {
        let outcome = match &answer {
            Ok(records) => Ok(records.iter().map(T::to_string).collect()),
            Err(error) => Err(error.outcome()),
        };
        self.attempts.push(Attempt { kind, name: owner.to_string(), outcome });
        answer.unwrap_or_else(|error| {
            self.failures.add(error);
            Vec::new()
        })
    }

    fn log_addresses(&mut self, name: &DnsName, mut answers: IpAnswers) -> Vec<IpAddr> {
        self.attempts.extend(answers.attempts(name));
        let entropy = self.context.entropy.as_ref();
        if let Ok(ips) = &mut answers.v4 {
            shuffle(entropy, ips);
        }
        if let Ok(ips) = &mut answers.v6 {
            shuffle(entropy, ips);
        }
        answers.joined(name).unwrap_or_else(|error| {
            self.failures.add(error);
            Vec::new()
        })
    }
}

fn records_timeout_error(kind: &'static str, owner: &RecordName) -> ResolveError {
    ResolveError::NoAnswer { kind, owner: owner.clone(), reason: "query timed out".to_owned() }
}

fn address_timeout_error(name: &DnsName) -> ResolveError {
    ResolveError::Failed { name: name.clone(), reason: "query timed out".to_owned() }
}
