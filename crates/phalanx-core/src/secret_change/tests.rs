//! Tests of secret rotation in a running cluster of real nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_transport::{CertificateKey, Login, Secret, Secrets, SystemEntropy};
use test_kit::until;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::*;
use crate::{AnyError, Config, Notice, Role, Topic, job_class, request_fn};

/// A timeout that is long enough for any step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const NAMES: [&str; 3] = ["c1", "c2", "c3"];
const HEAT: Topic<u32> = Topic::json("plant/+/heat");

job_class! { struct Doubling = "doubling", version 1 { request: u64 => u64, error: AnyError } }

async fn control(name: &str, secrets: &Secrets, listen: &str, peers: &[SocketAddr]) -> Control {
    test_kit::start_watchdog();
    let builder = Control::builder("changing", secrets).id(name).listen(listen).peers(peers.to_vec());
    builder.config(Config::local()).expected_controls(3).start().await.unwrap()
}

async fn controls(secrets: &Secrets) -> Vec<Control> {
    let mut all: Vec<Control> = Vec::new();
    for name in NAMES {
        let peers: Vec<_> = all.iter().map(Control::local_addr).collect();
        all.push(control(name, secrets, "127.0.0.1:0", &peers).await);
    }
    for control in &all {
        timeout(TIMEOUT, control.wait_ready()).await.unwrap().unwrap();
    }
    all
}

async fn worker(name: &str, secrets: &Secrets, peers: &[Control]) -> Worker {
    test_kit::start_watchdog();
    let peers: Vec<_> = peers.iter().map(Control::local_addr).collect();
    let builder = Worker::builder("changing", secrets.worker_credentials()).id(name).listen("127.0.0.1:0");
    // Slow enough that some calls are in flight whenever a link closes.
    let doubles = request_fn(async |number: u64| {
        sleep(Duration::from_millis(number % 40)).await;
        Ok(2 * number)
    });
    let worker = builder.peers(peers).config(Config::local()).job::<Doubling>(doubles).start().await.unwrap();
    timeout(TIMEOUT, worker.wait_ready()).await.unwrap().unwrap();
    worker
}

/// Background tasks that make calls until they are stopped. No call may fail.
struct Calls {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<()>>,
}

impl Calls {
    fn begin(controls: &[Control], workers: &[Worker]) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let answered = Arc::<AtomicU64>::default();
        let pairs =
            controls.iter().flat_map(|control| workers.iter().map(move |worker| (control, worker.id())));
        let call = |(control, worker): (&Control, &NodeId)| {
            let stop = stop.clone();
            let answered = answered.clone();
            let handle = control.worker(worker);
            let route = format!("{} calls {worker}", control.id());
            tokio::spawn(async move {
                let mut number = 0;
                while !stop.load(Ordering::Relaxed) {
                    number += 1;
                    let outcome = handle.request::<Doubling>(number).await;
                    assert_eq!(outcome.ok(), Some(2 * number), "{route}");
                    answered.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        let tasks = pairs.map(call).collect();
        Self { stop, answered, tasks }
    }

    /// Waits until the callers have received 20 more responses each, on average. Panics if a call has failed.
    async fn wait_for_progress(&self) {
        let before = self.answered.load(Ordering::Relaxed);
        let enough = before + 20 * self.tasks.len() as u64;
        until("the calls make progress", async || self.answered.load(Ordering::Relaxed) >= enough).await;
        assert!(self.tasks.iter().all(|task| !task.is_finished()), "a call has failed");
    }

    async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}

fn links_use_current_secret(controls: &[Control]) -> bool {
    let is_fully_linked = |control: &Control| {
        let others = control.node.links.lock().iter().filter(|link| !link.is_closed()).count();
        control.node.endpoint.links_of_former_secrets().is_empty() && others >= controls.len() - 1
    };
    controls.iter().all(is_fully_linked)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_during_secret_rotation() {
    let old = Secrets::from(Secret::random());
    let controls = controls(&old).await;
    let workers = [worker("w1", &old, &controls).await, worker("w2", &old, &controls).await];
    let calls = Calls::begin(&controls, &workers);
    calls.wait_for_progress().await;
    let both = old.with_new(Secret::random()).unwrap();
    for control in &controls {
        control.change_secrets(&both).unwrap();
        assert_eq!(control.secrets(), 2);
        calls.wait_for_progress().await;
    }
    for worker in &workers {
        worker.change_credential(both.worker_credentials()).unwrap();
        calls.wait_for_progress().await;
    }
    let new = both.without_older();
    for control in &controls {
        control.change_secrets(&new).unwrap();
        calls.wait_for_progress().await;
    }
    until("the links reconnect", async || links_use_current_secret(&controls)).await;
    calls.wait_for_progress().await;
    calls.end().await;
    let ids: Vec<_> = controls.iter().map(Control::cluster_id).collect();
    assert!(ids.iter().all(|id| *id == ids[0]) && controls.iter().all(|control| control.secrets() == 1));
}

/// Asserts that a message published on `from` reaches a subscriber on `to`.
async fn assert_delivered(from: &Control, to: &Control, value: u32) {
    let mut heat = to.topics().subscribe(&HEAT).await.unwrap();
    from.topics().publish("plant/7/heat", &HEAT, &value).await.unwrap();
    let message = timeout(TIMEOUT, heat.next()).await.expect("the message should arrive").unwrap();
    assert_eq!(message.value().unwrap(), value, "{} to {}", from.id(), to.id());
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_started_during_rotation_join_the_cluster() {
    let old = Secrets::from(Secret::random());
    let both = old.with_new(Secret::random()).unwrap();
    let first = control("c1", &old, "127.0.0.1:0", &[]).await;
    let second = control("c2", &both, "127.0.0.1:0", &[first.local_addr()]).await;
    // The third node discovers only the first, which does not know the new secret, like a node of an earlier
    // version.
    let third = control("c3", &both, "127.0.0.1:0", &[first.local_addr()]).await;
    for control in [&first, &second, &third] {
        timeout(TIMEOUT, control.wait_ready()).await.unwrap().unwrap();
    }
    assert_delivered(&first, &second, 1).await;
    assert_delivered(&third, &first, 2).await;
    let password = first.topics().mqtt_password("board");
    assert_ne!(
        second.topics().mqtt_password("board"),
        password,
        "the password must be derived from the new secret"
    );
    first.change_secrets(&both).unwrap();
    let new = both.without_older();
    for control in [&first, &second] {
        control.change_secrets(&new).unwrap();
    }
    third.shutdown().await;
    let third = control("c3", &new, "127.0.0.1:0", &[second.local_addr()]).await;
    timeout(TIMEOUT, third.wait_ready()).await.unwrap().unwrap();
    assert_delivered(&first, &third, 3).await;
    assert_delivered(&third, &second, 4).await;
    assert_eq!([third.cluster_id(), second.cluster_id()], [first.cluster_id(); 2]);
    let passwords = [&first, &second, &third].map(|control| control.topics().mqtt_password("board"));
    assert!(passwords.iter().all(|made| *made == passwords[0] && *made != password));
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_that_would_disconnect_the_node_are_rejected() {
    let old = Secrets::from(Secret::random());
    let both = old.with_new(Secret::random()).unwrap();
    let control = control("c1", &old, "127.0.0.1:0", &[]).await;
    let alone = both.present().clone();
    assert_eq!(control.change_secrets(alone), Err(SecretChangeError::OtherCluster));
    let refused = control.change_secrets(both.worker_credentials());
    assert!(matches!(refused, Err(SecretChangeError::Role { role: Role::Control, .. })), "{refused:?}");
    let notices = control.notices();
    let has = |kind: fn(&Notice) -> bool| notices.borrow().iter().any(kind);
    control.note_unread_secrets("line 2: a typing error");
    assert!(has(|notice| matches!(notice, Notice::SecretsUnread { .. })));
    control.change_secrets(&both).unwrap();
    until("the rotation notice is raised", async || {
        has(|notice| matches!(notice, Notice::SecretChanges { .. }))
    })
    .await;
    assert!(!has(|notice| matches!(notice, Notice::SecretsUnread { .. })));
    control.change_secrets(both.without_older()).unwrap();
    until("the notices are cleared", async || notices.borrow().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_certificate_is_reissued_under_the_new_secret() {
    let old = Secrets::from(Secret::random());
    let controls = controls(&old).await;
    let name = NodeId::new("camera-7").unwrap();
    let key = CertificateKey::generate(&SystemEntropy::new());
    let certificates = controls[0].certificates();
    let signed = certificates.invite_worker(&name, key.public(), TIMEOUT).unwrap();
    let addresses =
        controls.iter().map(|control| control.local_addr().to_string().parse().unwrap()).collect();
    let login = Login::new("changing", certificates.control_public(), signed, key, addresses).unwrap();
    let doubles = request_fn(async |number: u64| Ok(2 * number));
    let builder = Worker::invited(&login).listen("127.0.0.1:0").config(Config::local());
    let worker = [builder.job::<Doubling>(doubles).start().await.unwrap()];
    timeout(TIMEOUT, worker[0].wait_ready()).await.unwrap().unwrap();
    let calls = Calls::begin(&controls, &worker);
    let both = old.with_new(Secret::random()).unwrap();
    for control in &controls {
        control.change_secrets(&both).unwrap();
    }
    let has_new_key =
        async || worker[0].node.endpoint.credential().present_public() == certificates.control_public();
    until("the worker has a certificate from the new secret", has_new_key).await;
    calls.wait_for_progress().await;
    for control in &controls {
        control.change_secrets(both.without_older()).unwrap();
    }
    until("the links reconnect", async || links_use_current_secret(&controls)).await;
    calls.wait_for_progress().await;
    calls.end().await;
}
