//! Tests of named operators: their certificates determine their permissions, and revocation applies at every
//! node.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{
    Config, Control, Environment, JobClass, JobHandler, Login, NodeId, NodeStatus, Nothing, OperatorRole,
    Permissions, RequestContext, Secret, Secrets, Signal, StaticPeers, SystemEntropy, SystemWallClock,
    TaskContext, WallClock, Worker,
};
use phalanx_operator::{AskError, AuditLog, AuditResult, Client, Denied, Server};
use test_kit::until;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for any step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The time within which a revoked operator must be disconnected.
const DISCONNECT_DEADLINE: Duration = Duration::from_secs(5);

/// Two echo job classes that differ only in name.
struct Echo<const NUMBER: usize>;

impl<const NUMBER: usize> JobClass for Echo<NUMBER> {
    const NAME: &'static str = ["echo", "other"][NUMBER];
    const VERSION: u32 = 1;
    type Request = u64;
    type Reply = u64;
    type Task = ();
    type Output = ();
    type Command = u64;
    type CommandReply = u64;
    type Event = Nothing;
    type Error = Nothing;
}

impl<const NUMBER: usize> JobHandler<Echo<NUMBER>> for Echo<NUMBER> {
    async fn request(&self, _: RequestContext, number: u64) -> Result<u64, Nothing> {
        Ok(number)
    }

    async fn task(&self, cx: TaskContext<Echo<NUMBER>>, (): ()) -> Result<(), Nothing> {
        while let Some(signal) = cx.recv().await {
            match signal {
                Signal::Command(number, reply) => reply.send(Ok(number)).await,
                Signal::Status(_) => {}
                Signal::Stop { .. } => return Ok(()),
            }
        }
        Ok(())
    }
}

/// A clock that is ahead by the given number of milliseconds.
struct Clock(u64);

impl WallClock for Clock {
    fn unix_ms(&self) -> u64 {
        SystemWallClock.unix_ms() + self.0
    }
}

pub(crate) struct Cluster {
    pub(crate) directory: tempfile::TempDir,
    pub(crate) secret: Secret,
    pub(crate) controls: Vec<Control>,
    pub(crate) servers: Vec<Server>,
}

impl Cluster {
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_ahead(count, 0).await
    }

    /// Starts a cluster whose first node's clock is `ahead_ms` ahead of the others.
    async fn start_ahead(count: usize, ahead_ms: u64) -> Self {
        test_kit::start_watchdog();
        test_kit::raise_open_file_limit();
        let (secret, directory) = (Secret::generate(&SystemEntropy::new()), tempfile::tempdir().unwrap());
        let (mut controls, mut servers) = (Vec::<Control>::new(), Vec::new());
        for number in 1..=count {
            let name = format!("control-{number}");
            let builder = Control::builder("media", &secret).id(&name).listen("127.0.0.1:0");
            let peers: Vec<_> = controls.iter().map(Control::local_addr).collect();
            let builder = builder.discover(StaticPeers::new(peers)).expected_controls(count);
            let mut environment = Environment::real().unwrap();
            environment.wall_clock = Arc::new(Clock(if number == 1 { ahead_ms } else { 0 }));
            let builder = builder.config(Config::local()).environment(environment);
            let control = builder.start().await.unwrap();
            let audit = AuditLog::in_folder(directory.path().join(name));
            servers.push(Server::start_audited(&control, None, audit));
            controls.push(control);
        }
        Self { directory, secret, controls, servers }
    }

    pub(crate) async fn admin(&self) -> Client {
        let address = self.controls[0].local_addr().to_string().parse().unwrap();
        Client::connect_network("media", &self.secret, &[address]).await.unwrap()
    }

    pub(crate) async fn login(&self, name: &str, permissions: Permissions) -> Login {
        let name = NodeId::new(name).unwrap();
        let invitation = self.admin().await.invite(name, permissions, Duration::from_secs(60)).await.unwrap();
        let mut invited = Client::connect_as(&invitation, &[]).await.unwrap();
        invited.enrol(&invitation).await.unwrap()
    }

    pub(crate) async fn connect_to(&self, control: &Control, login: &Login) -> Client {
        let address = control.local_addr().to_string().parse().unwrap();
        Client::connect_as(login, &[address]).await.unwrap()
    }

    pub(crate) async fn stop(self) {
        for control in self.controls {
            control.shutdown().await;
        }
    }
}

fn failure_message(error: AskError) -> String {
    match error {
        AskError::Failed(failure) => failure.message,
        other => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_operator_is_disconnected_everywhere_within_seconds() {
    let cluster = Cluster::start(3).await;
    let login = cluster.login("night", Permissions::new(OperatorRole::Run)).await;
    let mut clients = Vec::new();
    for control in &cluster.controls {
        let mut client = cluster.connect_to(control, &login).await;
        client.status().await.unwrap();
        clients.push((client.calls().await.unwrap(), client));
    }
    let mut admin = cluster.admin().await;
    let revoked = Instant::now();
    admin.revoke(NodeId::new("night").unwrap()).await.unwrap();
    for (calls, client) in clients {
        timeout(TIMEOUT, client.closed()).await.unwrap();
        until("the calls are lost", async || calls.is_lost()).await;
    }
    assert!(revoked.elapsed() < DISCONNECT_DEADLINE, "{:?}", revoked.elapsed());
    for control in &cluster.controls {
        let mut again =
            match Client::connect_as(&login, &[control.local_addr().to_string().parse().unwrap()]).await {
                Ok(client) => client,
                Err(error) => {
                    assert!(error.to_string().contains("was revoked"), "{error}");
                    continue;
                }
            };
        let refused = failure_message(again.status().await.unwrap_err());
        assert!(refused.contains("was revoked") && Denied::is_told_by(&refused), "{refused}");
    }
    let certificates = admin.passports().await.unwrap();
    assert!(certificates.len() == 1 && certificates[0].is_revoked, "{certificates:?}");
    // A new invitation admits the same name again.
    let login = cluster.login("night", Permissions::new(OperatorRole::Read)).await;
    cluster.connect_to(&cluster.controls[2], &login).await.status().await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invitation_is_single_use_and_a_new_certificate_replaces_the_old() {
    let cluster = Cluster::start(1).await;
    let name = NodeId::new("night").unwrap();
    let permissions = Permissions::new(OperatorRole::Read);
    let mut admin = cluster.admin().await;
    let invitation = admin.invite(name.clone(), permissions.clone(), Duration::from_secs(60)).await.unwrap();
    let first = Client::connect_as(&invitation, &[]).await.unwrap().enrol(&invitation).await.unwrap();
    let used = match Client::connect_as(&invitation, &[]).await {
        Ok(mut client) => failure_message(client.enrol(&invitation).await.unwrap_err()),
        Err(error) => error.to_string(),
    };
    assert!(used.contains("was already used"), "{used}");
    let second = cluster.login("night", permissions).await;
    let refused = match Client::connect_as(&first, &[]).await {
        Ok(mut client) => failure_message(client.status().await.unwrap_err()),
        Err(error) => error.to_string(),
    };
    assert!(refused.contains("was replaced by a later one"), "{refused}");
    Client::connect_as(&second, &[]).await.unwrap().status().await.unwrap();
    let late =
        admin.invite(name, Permissions::new(OperatorRole::Read), Duration::from_millis(1)).await.unwrap();
    // Outlast the invitation.
    sleep(Duration::from_millis(2)).await;
    let refused = match Client::connect_as(&late, &[]).await {
        Ok(mut client) => failure_message(client.enrol(&late).await.unwrap_err()),
        Err(error) => error.to_string(),
    };
    assert!(refused.contains("has expired"), "{refused}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_and_tokens_are_valid_until_their_signing_secret_is_retired() {
    let cluster = Cluster::start(1).await;
    let (control, permissions) = (&cluster.controls[0], Permissions::new(OperatorRole::Read));
    let before = cluster.login("before", permissions.clone()).await;
    let (late, life) = (NodeId::new("late").unwrap(), Duration::from_secs(60));
    let invitation = cluster.admin().await.invite(late.clone(), permissions.clone(), life).await.unwrap();
    let (token, _) = control.certificates().make_token(&late, permissions.clone(), life).unwrap();
    let both = Secrets::from(cluster.secret.clone()).with_new(Secret::random()).unwrap();
    control.change_secrets(&both).unwrap();
    // The invitation's holder knows only the key from before the rotation, and must still be able to enrol.
    let late = Client::connect_as(&invitation, &[]).await.unwrap().enrol(&invitation).await.unwrap();
    let during = cluster.login("during", permissions).await;
    for login in [&before, &late, &during] {
        cluster.connect_to(control, login).await.status().await.unwrap();
    }
    assert!(control.certificates().read_token(&token).is_some());
    let held = cluster.connect_to(control, &before).await;
    control.change_secrets(both.without_older()).unwrap();
    timeout(TIMEOUT, held.closed()).await.unwrap();
    assert!(control.certificates().read_token(&token).is_none());
    let address = control.local_addr().to_string().parse().unwrap();
    for (login, is_valid) in [(&before, false), (&late, false), (&during, true)] {
        let client = Client::connect_as(login, std::slice::from_ref(&address)).await;
        assert_eq!(client.is_ok(), is_valid, "{login:?}");
    }
    let client = Client::connect_by("media", &both, std::slice::from_ref(&address)).await;
    client.unwrap().status().await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_can_run_only_the_listed_classes() {
    let cluster = Cluster::start(1).await;
    let control = &cluster.controls[0];
    let worker = Worker::builder("media", cluster.secret.worker_credential()).id("w").listen("127.0.0.1:0");
    let worker = worker.discover(StaticPeers::new([control.local_addr()])).config(Config::local());
    let worker = worker.job::<Echo<0>>(Echo::<0>).job::<Echo<1>>(Echo::<1>).start().await.unwrap();
    timeout(TIMEOUT, worker.wait_for(NodeStatus::Ready)).await.unwrap();
    let login = cluster.login("night", Permissions::for_classes(OperatorRole::Run, ["echo"]).unwrap()).await;
    let client = cluster.connect_to(control, &login).await;
    let calls = client.calls().await.unwrap();
    let handle = calls.worker(worker.id());
    assert_eq!(handle.request::<Echo<0>>(7).await, Ok(7));
    let own = handle.start::<Echo<0>>(()).await.unwrap();
    for number in 0..50 {
        assert_eq!(own.command(number).await, Ok(number));
    }
    let refused = handle.request::<Echo<1>>(7).await.unwrap_err();
    let denied = Denied::of(refused.reason().unwrap().gateway_refusal().unwrap()).unwrap();
    assert_eq!((denied.needs, denied.class.as_deref()), (OperatorRole::Run, Some("other")));
    assert!(refused.to_string().contains("night lacks the right run for the class other"), "{refused}");
    assert!(handle.start::<Echo<1>>(()).await.is_err());
    // Permission depends on the task's class, no matter who started the task.
    let other = control.worker(worker.id()).start::<Echo<1>>(()).await.unwrap();
    let task = handle.task::<Echo<1>>(other.id()).await.unwrap();
    assert!(task.command(1).await.unwrap_err().reason().unwrap().gateway_refusal().is_some());
    assert!(task.stop(Duration::ZERO).await.is_err() && task.kill().await.is_err());
    assert!(task.send_bytes("x").await.is_err());
    assert_eq!(other.command(3).await, Ok(3), "the task is still running");
    // The audit log has the completed and the denied calls, with the operator's name and address.
    let calls = cluster.admin().await.calls().await.unwrap();
    let entries = calls.audit_of(control.id(), 0, Some("night")).await;
    let entries = entries.unwrap();
    let has = |action: &str, object: &str, result| {
        entries.iter().any(|entry| {
            let is_match = entry.action == action
                && entry.object.as_deref().is_some_and(|logged| logged.starts_with(object));
            is_match && entry.result == result && entry.from.starts_with("127.0.0.1:")
        })
    };
    assert!(has("call", "w echo", AuditResult::Done), "{entries:?}");
    assert!(has("call", "w other", AuditResult::Denied) && has("kill_task", "w ", AuditResult::Denied));
    assert!(fs::read_dir(cluster.directory.path().join("control-1")).unwrap().count() == 1);
    worker.shutdown().await;
    cluster.stop().await;
}

/// An application that does not check permissions must admit only holders of the secret. Otherwise any
/// certificate would grant full access.
#[tokio::test(flavor = "multi_thread")]
async fn listener_without_certificate_support_rejects_certificates() {
    let cluster = Cluster::start(1).await;
    let login = cluster.login("night", Permissions::new(OperatorRole::Admin)).await;
    let Cluster { mut controls, servers, secret, directory } = cluster;
    drop((servers, directory));
    controls.remove(0).shutdown().await;
    let control = Control::builder("media", &secret).id("own").listen("127.0.0.1:0").config(Config::local());
    let control = control.start().await.unwrap();
    let operators = control.operators();
    let address = control.local_addr().to_string().parse().unwrap();
    let streams = async {
        if let Ok(mut client) = Client::connect_as(&login, &[address]).await {
            assert!(client.status().await.is_err());
        }
    };
    tokio::select! {
        biased;
        stream = operators.accept() => panic!("the operator was admitted: {}", stream.is_some()),
        () = streams => {}
    }
    control.shutdown().await;
}

/// An invitation is valid for only minutes, but must still work when a node's clock is hours ahead.
#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_does_not_lock_operators_out() {
    let hours = 3 * 60 * 60 * 1_000;
    let cluster = Cluster::start_ahead(3, hours).await;
    let mut sync_state = cluster.controls[0].sync_state();
    let skew_detected = sync_state.wait_for(|sync_state| sync_state.clock_ahead_minutes == Some(180));
    timeout(TIMEOUT, skew_detected).await.unwrap().unwrap();
    let mut admin = cluster.admin().await;
    let name = NodeId::new("night").unwrap();
    for (control, lifetime) in cluster.controls.iter().zip([5, 10, 15]) {
        let lifetime = Duration::from_secs(lifetime * 60);
        let invitation =
            admin.invite(name.clone(), Permissions::new(OperatorRole::Read), lifetime).await.unwrap();
        let login = cluster.connect_to(control, &invitation).await.enrol(&invitation).await.unwrap();
        for control in &cluster.controls {
            cluster.connect_to(control, &login).await.status().await.unwrap();
        }
    }
    admin.revoke(name.clone()).await.unwrap();
    let certificates = cluster.controls[2].certificates();
    until("the revocation is replicated", async || certificates.list()[0].is_revoked).await;
    cluster.stop().await;
}
