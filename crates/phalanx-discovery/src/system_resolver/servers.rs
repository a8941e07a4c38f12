//! Queries several name servers that may know different names, such as a company's and an internet
//! provider's.
//!
//! Hickory queries two servers at once and treats the first negative answer or failure as final. So each
//! server gets its own resolver here, with the same search list, and all of them are queried.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::time::{Instant, sleep_until};

/// The maximum number of name servers to query. The C library uses at most three.
const SERVERS_MAX: usize = 8;

/// How long to wait for the other name servers after one gives a negative answer. This is usually enough for
/// a recursive server to answer, and keeps a server that is down from delaying the cluster.
const NEGATIVE_ANSWER_GRACE: Duration = Duration::from_secs(2);

/// One resolver for each configured name server. Cheap to clone.
#[derive(Clone)]
pub(super) struct Servers(Arc<[TokioResolver]>);

impl Servers {
    pub(super) fn new(config: &ResolverConfig, options: &ResolverOpts) -> Result<Self, NetError> {
        let one = |server| {
            let (domain, search) = (config.domain().cloned(), config.search().to_vec());
            let config = ResolverConfig::from_parts(domain, search, vec![server]);
            let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
            *builder.options_mut() = options.clone();
            builder.build()
        };
        config.name_servers().iter().take(SERVERS_MAX).cloned().map(one).collect::<Result<_, _>>().map(Self)
    }

    /// Queries all name servers for the records of one type, and returns the best answer.
    pub(super) async fn lookup(&self, name: Name, record_type: RecordType) -> Result<Lookup, NetError> {
        best(self.0.iter().map(|server| server.lookup(name.clone(), record_type))).await
    }
}

/// Returns the first answer that has records. If there is none, prefers a negative answer to a failure.
async fn best<F>(queries: impl Iterator<Item = F>) -> Result<Lookup, NetError>
where
    F: Future<Output = Result<Lookup, NetError>>,
{
    let mut in_flight: FuturesUnordered<F> = queries.collect();
    let (mut negative, mut failure) = (None, None);
    let mut grace = pin!(sleep_until(Instant::now()));
    loop {
        tokio::select! {
            biased;
            answer = in_flight.next() => match answer {
                None => return Err(negative.or(failure).unwrap_or(NetError::NoConnections)),
                Some(Ok(lookup)) => return Ok(lookup),
                Some(Err(error)) if !error.is_no_records_found() => drop(failure.get_or_insert(error)),
                Some(Err(_)) if negative.is_some() => {}
                Some(Err(error)) => {
                    negative = Some(error);
                    grace.as_mut().reset(Instant::now() + NEGATIVE_ANSWER_GRACE);
                }
            },
            () = &mut grace, if negative.is_some() => return Err(negative.unwrap_or(NetError::NoConnections)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::net::{DnsError, NoRecords};
    use hickory_resolver::proto::op::{Query, ResponseCode};

    /// Simulates a name server that gives `answer` after `after_ms` milliseconds.
    async fn respond(after_ms: u64, answer: &str) -> Result<Lookup, NetError> {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        match answer {
            "yes" => Ok(Lookup::new_with_max_ttl(Query::new(), [])),
            "no" => Err(NoRecords::new(Query::new(), ResponseCode::NXDomain).into()),
            _ => Err(DnsError::ResponseCode(ResponseCode::Refused).into()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn positive_answer_wins_and_dead_server_delays_negative_answer_briefly() {
        for (answers, expected, after_ms) in [
            (&[(1, "no"), (900, "yes")][..], "yes", 900),
            (&[(1, "refused"), (4_000, "yes")], "yes", 4_000),
            (&[(1, "no"), (2, "refused"), (3, "no")], "no", 3),
            (&[(5, "refused"), (10, "no"), (60_000, "yes")], "no", 2_010),
            (&[(5, "refused"), (10, "refused")], "refused", 10),
            (&[(7, "no")], "no", 7),
        ] {
            let begin = Instant::now();
            let answer = best(answers.iter().map(|(after_ms, answer)| respond(*after_ms, answer))).await;
            let actual = match answer {
                Ok(_) => "yes",
                Err(error) if error.is_no_records_found() => "no",
                Err(_) => "refused",
            };
            assert_eq!((actual, begin.elapsed().as_millis()), (expected, after_ms), "{answers:?}");
        }
    }
}
