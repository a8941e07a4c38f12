//! Members, callers and workers on real sockets.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::time::Duration;

use phalanx_adapters::{Caller, Member, Secret, Settings, StartError, Worker};
use phalanx_jobs::{JobHandlers, Signal, TaskContext, job_class, request_fn, task_fn};
use test_kit::{soon, until};

job_class! { struct Double = "double", version 1 { request: u64 => u64, task: () => bool } }

fn settings(secret: &Secret, name: &str) -> Settings {
    Settings::new("shop", secret, name).listen("127.0.0.1:0")
}

/// Returns the names and zones of the members that `member` lists.
fn listed(member: &Member) -> Vec<String> {
    member.members().borrow().iter().map(|it| format!("{} {}", it.name, it.tags["zone"])).collect()
}

/// Returns handlers whose task runs until it is asked to stop.
fn jobs() -> JobHandlers {
    let task = task_fn(async |cx: TaskContext<Double>, ()| {
        while let Some(signal) = cx.recv().await {
            if let Signal::Stop { .. } = signal {
                return Ok(true);
            }
        }
        Ok(false)
    });

    let mut jobs = JobHandlers::default();
    jobs.register::<Double, _>(request_fn(async |n: u64| Ok(2 * n)).with(task)).unwrap();
    jobs
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_keys_follow_a_crash_and_a_restart_of_the_seed() {
    let secret = Secret::random();
    let anna = Member::join(settings(&secret, "anna"), [("zone", "a")]).unwrap();
    let seed = anna.local_addr();
    let [bela, cleo] = ["bela", "cleo"]
        .map(|name| Member::join(settings(&secret, name).seed(seed), [("zone", "b")]).unwrap());
    let all_list = async |expected: &[&str]| {
        until("the members agree", async || listed(&bela) == expected && listed(&cleo) == expected).await;
    };
    let owners = |member: &Member| -> Vec<String> {
        (0..100).map(|user| member.owner_of(format!("user:{user}")).unwrap().to_string()).collect()
    };

    all_list(&["anna a", "bela b", "cleo b"]).await;
    let before = owners(&bela);
    assert_eq!(before, owners(&cleo));

    drop(anna);
    all_list(&["bela b", "cleo b"]).await;
    for (before, after) in before.iter().zip(owners(&bela)) {
        assert!(after != "anna" && (*before == "anna" || *before == after), "{before} to {after}");
    }

    // The restarted seed knows no other member, so the others must dial it.
    let _anna = Member::join(settings(&secret, "anna").listen(seed), [("zone", "c")]).unwrap();
    all_list(&["anna c", "bela b", "cleo b"]).await;
    assert_eq!(owners(&cleo), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn handle_outlasts_a_restart_of_its_worker_whose_shutdown_stops_the_tasks() {
    let secret = Secret::random();
    let caller = Caller::start(settings(&secret, "caller")).unwrap();
    let start = || Worker::start(settings(&secret, "worker").seed(caller.local_addr()), jobs()).unwrap();

    let worker = start();
    let handle = caller.worker("worker").await.unwrap();
    assert_eq!(handle.request::<Double>(21).await.unwrap(), 42);

    drop(worker);
    let worker = start();
    until("the new process answers", async || handle.request::<Double>(1).await.is_ok()).await;

    let task = handle.start::<Double>(()).await.unwrap();
    let (output, ()) = tokio::join!(task.output(), async {
        // A later call on the same link shows that the wait for the output has arrived.
        handle.request::<Double>(1).await.unwrap();
        worker.shutdown(Duration::from_secs(60)).await;
    });
    assert!(output.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_reconnects_to_a_restarted_caller() {
    let secret = Secret::random();
    let caller = Caller::start(settings(&secret, "caller")).unwrap();
    let address = caller.local_addr();
    let worker = Worker::start(settings(&secret, "worker").seed(address), jobs()).unwrap();

    // A handle does not keep the socket of its caller.
    let _handle = caller.worker("worker").await.unwrap();
    caller.shutdown().await;
    worker.service().view().wait_for(|view| view.owner.is_none()).await.unwrap();
    let restart = || Caller::start(settings(&secret, "caller").listen(address));
    let mut caller = None;
    until("the socket is free", async || caller.insert(restart()).is_ok()).await;

    let handle = caller.as_ref().unwrap().as_ref().unwrap().worker("worker").await.unwrap();
    assert_eq!(handle.request::<Double>(21).await.unwrap(), 42);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_process_with_the_same_name_stops_the_earlier_one() {
    let secret = Secret::random();
    let anna = Member::join(settings(&secret, "anna"), [("zone", "a")]).unwrap();
    let join =
        |zone| Member::join(settings(&secret, "bela").seed(anna.local_addr()), [("zone", zone)]).unwrap();

    let first = join("first");
    until("the first has joined", async || listed(&anna) == ["anna a", "bela first"]).await;
    let _second = join("second");
    until("the first has stopped", async || first.members().has_changed().is_err()).await;
    assert_eq!(first.owner_of("user:42"), None);
    until("the second has joined", async || listed(&anna) == ["anna a", "bela second"]).await;

    let caller = Caller::start(settings(&secret, "caller")).unwrap();
    let start = || Worker::start(settings(&secret, "worker").seed(caller.local_addr()), jobs()).unwrap();
    let first = start();
    let handle = caller.worker("worker").await.unwrap();
    let _second = start();
    soon("the first stops", first.stopped()).await;
    until("the second answers", async || handle.request::<Double>(1).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_live_member_owns_every_key() {
    let secret = Secret::random();
    let anna = Member::join(settings(&secret, "anna"), [("zone", "a")]).unwrap();
    let others = ["bela", "cleo", "dora"]
        .map(|name| Member::join(settings(&secret, name).seed(anna.local_addr()), [("zone", "b")]).unwrap());
    until("all have joined", async || listed(&anna).len() == 4).await;

    drop(others);
    until("the others have failed", async || listed(&anna).len() == 1).await;
    assert!((0..100).all(|user| anna.owner_of(format!("user:{user}")).as_ref() == Some(anna.name())));
}

#[tokio::test]
async fn invalid_settings_get_typed_errors() {
    let secret = Secret::random();
    let join = |settings, zone: &str| Member::join(settings, [("zone", zone)]).unwrap_err();

    assert!(matches!(join(settings(&secret, ""), ""), StartError::Name(_)));
    assert!(matches!(join(settings(&secret, "a").listen("localhost"), ""), StartError::Listen(_)));
    assert!(matches!(join(Settings::new("shop", &secret, "a"), ""), StartError::Unspecified(_)));
    assert!(matches!(join(settings(&secret, "a").seed("a b"), ""), StartError::Seed(_)));
    assert!(matches!(join(settings(&secret, "a"), &"z".repeat(5_000)), StartError::TagsTooLarge(_)));
    assert!(matches!(Worker::start(settings(&secret, "w"), jobs()), Err(StartError::NoSeed)));
}
