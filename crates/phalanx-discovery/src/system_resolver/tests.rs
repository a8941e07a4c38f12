//! Tests of concurrent A and AAAA queries with simulated delays, and of the whole resolver against a name
//! server on a real socket.

use std::net::{Ipv4Addr, Ipv6Addr};

use hickory_resolver::proto::op::{Message, Query, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record};
use tokio::net::UdpSocket;

use super::*;

const V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

fn answer(ip: Option<IpAddr>) -> Result<Lookup, NetError> {
    let records = ip.map(|ip| Record::from_rdata(Name::root(), 60, RData::from(ip)));
    Ok(Lookup::new_with_max_ttl(Query::new(), records))
}

/// Queries both address families, given each one's delay in milliseconds and its answer. Also returns the
/// elapsed time.
async fn query_both(
    v4: (u64, Result<Lookup, NetError>),
    v6: (u64, Result<Lookup, NetError>),
) -> (Result<Vec<IpAddr>, String>, Duration) {
    let begin = tokio::time::Instant::now();
    let found = both_families(|family| {
        let (after_ms, answer) = if family == RecordType::A { v4.clone() } else { v6.clone() };
        async move {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            answer
        }
    });
    let name = DnsName::new("any.test").unwrap();
    let (v4, v6) = found.await;
    let fail = |reason| ResolveError::Failed { name: name.clone(), reason };
    let time = begin.elapsed();
    let v4 = v4.map(|ips| ips.into_iter().filter_map(ipv4).collect()).map_err(fail);
    let v6 = v6.map(|ips| ips.into_iter().filter_map(ipv6).collect()).map_err(fail);
    let found = match (IpAnswers { v4, v6 }).joined(&name) {
        Err(ResolveError::Failed { reason, .. }) => Err(reason),
        answer => Ok(answer.unwrap_or_default()),
    };
    (found, time)
}

#[tokio::test(start_paused = true)]
async fn both_families_are_queried_concurrently_and_ipv4_comes_first() {
    let both = query_both((40, answer(Some(V4))), (30, answer(Some(V6)))).await;
    assert_eq!(both, (Ok(vec![V4, V6]), Duration::from_millis(40)));
    let only_v6 = query_both((30, answer(None)), (400, answer(Some(V6)))).await;
    assert_eq!(only_v6, (Ok(vec![V6]), Duration::from_millis(400)));
    assert_eq!(query_both((1, answer(None)), (1, answer(None))).await.0, Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn slow_or_failing_family_delays_the_other_only_briefly() {
    let slow = query_both((10, answer(Some(V4))), (60_000, answer(Some(V6)))).await;
    assert_eq!(slow, (Ok(vec![V4]), Duration::from_millis(10) + SECOND_FAMILY_GRACE));
    let broken = query_both((10, Err(NetError::Timeout)), (20, answer(Some(V6)))).await;
    assert_eq!(broken, (Ok(vec![V6]), Duration::from_millis(20)));
}

#[tokio::test(start_paused = true)]
async fn unanswered_query_fails_within_the_timeout() {
    let (unanswered, time) = query_both((60_000, answer(None)), (60_000, answer(None))).await;
    assert_eq!((unanswered, time), (Err("no answer within 5 s".to_owned()), LOOKUP_TIME_MAX));
    // A negative AAAA answer together with a failed A query is a failure, not "no such name".
    let (half, _) = query_both((20, Err(NetError::Busy)), (10, answer(None))).await;
    assert_eq!(half, Err("resource too busy".to_owned()));
}

#[tokio::test]
async fn localhost_is_known_without_a_name_server() {
    let found = SystemResolver::new().resolve(&DnsName::new("localhost").unwrap()).await.unwrap();
    assert!(found.iter().all(IpAddr::is_loopback) && !found.is_empty(), "{found:?}");
}

/// Answers queries for a few names under `test.`, like a name server.
fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let mut message = Message::from_vec(query).ok()?.into_response();
    let query = message.queries.first()?.clone();
    let answer = match (query.name().to_ascii().as_str(), query.query_type()) {
        ("both.test.", RecordType::A) | ("half.test.", RecordType::A) => Some(RData::from(V4)),
        ("both.test.", RecordType::AAAA) => Some(RData::from(V6)),
        // Drop the AAAA response for this name.
        ("half.test.", _) => return None,
        ("broken.test.", _) => {
            message.metadata.response_code = ResponseCode::ServFail;
            None
        }
        ("bare.test.", _) => None,
        _ => {
            message.metadata.response_code = ResponseCode::NXDomain;
            None
        }
    };
    if let Some(answer) = answer {
        message.add_answer(Record::from_rdata(query.name().clone(), 60, answer));
    }
    message.to_vec().ok()
}

/// Returns a system resolver whose only name server is a task of this test.
async fn resolver_with_name_server() -> SystemResolver {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut query).await {
            if let Some(response) = respond(&query[..length]) {
                socket.send_to(&response, from).await.unwrap();
            }
        }
    });
    let dns = SystemResolver::with_server(server).dns().unwrap();
    SystemResolver { dns: Mutex::new(Some(dns)), ..SystemResolver::new() }
}

#[tokio::test]
async fn name_server_answers_are_classified() {
    let resolver = resolver_with_name_server().await;
    let name = |text: &str| DnsName::new(text).unwrap();
    assert_eq!(resolver.resolve(&name("both.test.")).await, Ok(vec![V4, V6]));
    assert_eq!(resolver.resolve(&name("half.test.")).await, Ok(vec![V4]));
    for missing in ["bare.test.", "nobody.test."] {
        let not_found = ResolveError::NotFound { name: name(missing) };
        assert_eq!(resolver.resolve(&name(missing)).await, Err(not_found));
    }
    assert!(resolver.dns.lock().unwrap().is_some());
    // A server failure is not a negative answer, and makes the next lookup read the configuration again.
    let failed = resolver.resolve(&name("broken.test.")).await;
    assert!(matches!(failed, Err(ResolveError::Failed { .. })), "{failed:?}");
    assert!(resolver.dns.lock().unwrap().is_none());
}
