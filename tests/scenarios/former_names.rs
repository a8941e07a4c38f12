//! Code that uses deprecated names still compiles and behaves the same.

#![allow(deprecated)]

use std::time::Duration;

use phalanx::NodeStatus;
use phalanx::{JobEvent, MemberEvent};
use phalanx_jobs::wire::EventEntry;
use phalanx_metadata::Event::Everything;
use phalanx_supervision::Event::JobRemoved;
use tests::{Cluster, soon};

/// The aliases name the same types, their variants can be imported, and they work in struct literals.
#[test]
fn types_have_both_names() {
    let of_members: fn(phalanx_membership::Event) -> MemberEvent = |event| event;
    assert_eq!(of_members(phalanx_membership::Event::Expelled), MemberEvent::Expelled);
    let of_jobs: fn(phalanx_supervision::Event) -> JobEvent = |event| event;
    let job: phalanx::JobName = "job".parse().unwrap();
    assert_eq!(of_jobs(JobRemoved { job: job.clone() }), JobEvent::JobRemoved { job });
    assert_eq!(Everything, phalanx_metadata::MetadataEvent::Everything);
    let kind = phalanx_operator::EventKind::Expelled;
    let told = phalanx_operator::Event { number: 1, unix_ms: 2, kind };
    assert_eq!(phalanx_operator::ToldEvent { number: 1, ..told.clone() }, told);
    let _: fn(phalanx_jobs::wire::Event) -> EventEntry = |event| event;
    assert!(phalanx_jobs::Jobs::default().names().is_empty());
}

/// Applications glob-import both the facade and a driver, so names added to the facade must not collide with
/// the driver's.
#[cfg(target_os = "linux")]
mod by_glob {
    use phalanx::*;
    use phalanx_drivers::process::*;

    #[test]
    fn a_run_is_that_of_the_driver() {
        let (control, run): (Option<Control>, Run) = (None, Run::new("true"));
        assert_eq!((control.is_none(), run.program.as_str()), (true, "true"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_stopped_and_ready_by_both_names() {
    let cluster = Cluster::start(&["former-c"], &["former-w"]).await;
    let (worker, handle) = (cluster.worker("former-w"), cluster.through("former-c", "former-w"));
    worker.stop(Duration::ZERO).await;
    soon("the worker is stopped", worker.wait_for(NodeStatus::Stopped)).await;
    worker.ready().await;
    assert_eq!(handle.status().await, Ok(NodeStatus::Ready));
    handle.stop(Duration::ZERO).await.unwrap();
    soon("the worker is stopped", worker.wait_for(NodeStatus::Stopped)).await;
    assert_eq!(handle.ready().await, Ok(NodeStatus::Ready));
    cluster.shutdown().await;
}
