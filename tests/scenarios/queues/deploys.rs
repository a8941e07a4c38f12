//! A queue can precede its workers, and outlive a change of its class.

use phalanx::prelude::*;
use phalanx::{BatchErrorKind, Schedule};
use tests::{Cluster, soon, until};

use super::add_worker;

job_class! { struct Old = "mail", version 1 { request: () => u32, task: u32 => String } }
job_class! { struct New = "mail", version 2 { request: () => u32, task: (u32, bool) => String } }

#[tokio::test(flavor = "multi_thread")]
async fn queue_waits_for_its_version_and_one_worker_serves_two() {
    let old = || request_fn(async |()| Ok(1)).with(task_fn(async |to: u32| Ok(format!("old {to}"))));
    let new =
        request_fn(async |()| Ok(2)).with(task_fn(async |(to, _): (u32, bool)| Ok(format!("new {to}"))));
    let mut cluster = Cluster::start(&["control"], &[]).await;
    add_worker(&mut cluster, "old", |worker| worker.job::<Old>(old())).await;
    let control = cluster.control("control").clone();

    let old_queue = control.batch::<Old>([]).name("v1").open().await.unwrap();
    let error = control.batch::<New>([]).name("v1").open().await.unwrap_err();
    assert!(error.kind() == BatchErrorKind::Invalid && error.to_string().contains("version 2"), "{error}");

    // A closed batch is refused if no worker has its class. A schedule and a queue wait for one.
    assert!(control.batch::<New>([(1, true)]).submit().await.is_err());
    Box::pin(control.batch::<New>([(1, true)]).schedule(Schedule::new("rare", "0 0 29 2 *"))).await.unwrap();
    let new_item = control.batch::<New>([]).name("v2").open().await.unwrap().push((7, true)).await.unwrap();
    until("the reason names the version", async || {
        let reasons = control.batches().describe("v2").await.unwrap().wait_reasons.join(" ");
        if reasons.contains("version 2") { Ok(()) } else { Err(reasons) }
    })
    .await;

    soon("the old worker stops", cluster.take_worker("old").shutdown()).await;
    let old_item = old_queue.push(6).await.unwrap();
    add_worker(&mut cluster, "both", |worker| worker.job::<Old>(old()).job::<New>(new)).await;
    assert_eq!(soon("the old item ends", old_item.output()).await.unwrap().unwrap(), "old 6");
    assert_eq!(soon("the new item ends", new_item.output()).await.unwrap().unwrap(), "new 7");

    let worker = cluster.through("control", "both");
    assert_eq!(worker.request::<Old>(()).await.unwrap(), 1);
    assert_eq!(worker.request::<New>(()).await.unwrap(), 2);
    assert_eq!(soon("the old task ends", control.run::<Old>(4).into_future()).await.unwrap(), "old 4");
    assert_eq!(
        soon("the new task ends", control.run::<New>((5, true)).into_future()).await.unwrap(),
        "new 5"
    );
}
