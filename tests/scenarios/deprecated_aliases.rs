//! Code that uses deprecated names still compiles and behaves the same.

#![allow(deprecated)]

use std::time::Duration;

use phalanx::NodeStatus;
use phalanx::{JobEvent, MemberEvent};
use phalanx_jobs::wire::EventEntry;
use phalanx_metadata::Event::Everything;
use phalanx_supervision::Event::JobRemoved;
use tests::{Cluster, soon};

/// Deprecated aliases must name the same types as the new names. Variants must be importable through an
/// alias, and an alias must work in a struct literal.
#[test]
fn types_have_both_names() {
    let convert_member_event: fn(phalanx_membership::Event) -> MemberEvent = |event| event;
    assert_eq!(convert_member_event(phalanx_membership::Event::Expelled), MemberEvent::Expelled);
    let convert_job_event: fn(phalanx_supervision::Event) -> JobEvent = |event| event;
    let job: phalanx::JobName = "job".parse().unwrap();
    assert_eq!(convert_job_event(JobRemoved { job: job.clone() }), JobEvent::JobRemoved { job });
    assert_eq!(Everything, phalanx_metadata::MetadataEvent::Everything);
    let kind = phalanx_operator::EventKind::Expelled;
    let event = phalanx_operator::Event { number: 1, unix_ms: 2, kind };
    assert_eq!(phalanx_operator::ToldEvent { number: 1, ..event.clone() }, event);
    let _: fn(phalanx_jobs::wire::Event) -> EventEntry = |event| event;
    assert!(phalanx_jobs::Jobs::default().names().is_empty());
}

/// Checks that an application can glob-import both the `phalanx` crate and a driver module. A name added to
/// `phalanx` must not collide with a name in the driver.
#[cfg(target_os = "linux")]
mod by_glob {
    use phalanx::*;
    use phalanx_drivers::process::*;

    #[test]
    fn run_resolves_to_driver_type() {
        let (control, run): (Option<Control>, Run) = (None, Run::new("true"));
        assert_eq!((control.is_none(), run.program.as_str()), (true, "true"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deprecated_stop_and_ready_methods_work() {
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
