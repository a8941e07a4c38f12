//! Recorded bytes of what versions 0.1.14 and 0.1.15 added to the messages of chunk servers, couriers and the audit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{FutureExt, pending, ready};
use phalanx_jobs::items::BatchId;
use tokio::sync::Semaphore;

use crate::reuse::CacheEntry;
use crate::store::courier::{Exchange, Exchanged, Relay};
use crate::store::server::{Reply, Request};
use crate::store::transfer::CLIENT_ABSENT;

#[test]
fn server_messages_are_stable() {
    test_kit::check_vectors!("chunks-0.1.14": Request, Reply, CacheEntry);
    test_kit::check_vectors!("chunks-0.1.15": Request);
}

#[test]
fn audit_messages_are_stable() {
    use crate::store::coordination::{AuditClass, Call, Findings};
    type FindingsReply = Option<Findings>;

    assert_eq!(<AuditClass as phalanx_jobs::JobClass>::NAME, "phalanx.batch-audit");
    test_kit::check_vectors!("audit": Call, FindingsReply);
}

#[test]
fn courier_messages_are_stable() {
    test_kit::check_vectors!("courier-0.1.14": Exchange, Exchanged);
    assert_eq!(CLIENT_ABSENT, [1]);
}

#[tokio::test]
async fn exchange_follows_an_empty_poll_and_its_reply_an_empty_list() {
    let relay = Relay {
        batch: BatchId(9),
        worker: Box::new(|request| {
            assert_eq!(request[..], [9, 0, 0, 0, 1, 2, 3, 4, 0]);
            ready(Ok(Bytes::from_static(&[0, 1, 1, b'c', 0, 5, 6]))).boxed()
        }),
        storage: Box::new(|_| pending().boxed()),
        permits: Arc::new(Semaphore::new(1)),
    };

    let exchange = Exchange { answers: Vec::new(), fetch: Some((2, 3..4)), poll: None };
    let Ok(reply) = relay.exchange(&exchange).await else { panic!("cannot decode the reply") };
    assert_eq!(reply.fetched, Some(Bytes::from("c")));
    assert_eq!(reply.held, Duration::new(5, 6));
}
