//! A node process of the demo: a control node, which takes orders from the parent, or a worker, which does
//! not.

mod digest;
mod parent;
mod probes;
mod scenarios;

use std::time::Duration;

use phalanx_core::{
    ClusterEvent, Config, Control, Environment, FileStore, MemberEvent, NodeId, Placement, Plan, Resources,
    Secret, StaticPeers, Worker,
};
#[cfg(feature = "services")]
use phalanx_operator::Server;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::AnyError;
use crate::protocol::{
    Digest, Moves, NodeOptions, Notice, Operation, Order, PublishPlan, SECRET_VARIABLE, Tcp, Upload,
};
use digest::{Digester, upload};
use parent::notify;
use probes::{EventReporter, Probe, Responder, emit_events, probe_workers};
#[cfg(feature = "services")]
use scenarios::{data, jobs, topics};

pub(crate) const CLUSTER: &str = "demo";
/// How long a leaving control node waits for its in-flight tasks and operations.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// The cores that a worker offers to batch items. All workers share one machine.
const WORKER_CORES: f64 = 1.0;

pub(crate) async fn run(options: NodeOptions) -> Result<(), AnyError> {
    let secret: Secret = std::env::var(SECRET_VARIABLE)?.parse()?;
    let environment = Environment::real()?.with_store(FileStore::open(&options.store)?);
    if options.is_control {
        run_control(options, &secret, environment).await
    } else {
        run_worker(options, &secret, environment).await
    }
}

fn config(options: &NodeOptions) -> Config {
    let mut config = Config::default();
    config.endpoint.listen_tls = options.tcp != Tcp::WebSocket;
    config.endpoint.listen_websocket = options.tcp != Tcp::Tls;
    config
}

async fn run_worker(options: NodeOptions, secret: &Secret, environment: Environment) -> Result<(), AnyError> {
    let builder = Worker::builder(CLUSTER, secret.worker_credential())
        .id(&options.name)
        .listen(&options.listen)
        .discover(StaticPeers::parse(&options.peers)?)
        .config(config(&options))
        .resources(Resources::new().cores(WORKER_CORES))
        .job::<Digest>(Digester)
        .job::<Upload>(Digester)
        .job::<Probe>(Responder)
        .environment(environment);
    let worker = scenarios::register(builder, &options).await?.start().await?;
    notify(&Notice::Ready);
    // A worker takes no orders. It runs until the parent closes its stdin.
    let mut lines = BufReader::new(stdin()).lines();
    while let Ok(Some(_)) = lines.next_line().await {}
    worker.shutdown().await;
    Ok(())
}

async fn run_control(
    options: NodeOptions,
    secret: &Secret,
    environment: Environment,
) -> Result<(), AnyError> {
    let control = Control::builder(CLUSTER, secret)
        .id(&options.name)
        .listen(&options.listen)
        .discover(StaticPeers::parse(&options.peers)?)
        .expected_controls(options.expected)
        .config(config(&options))
        .events::<Probe>(EventReporter)
        .environment(environment)
        .start()
        .await?;
    #[cfg(feature = "services")]
    let operators = options.drivers.has_operators.then(|| Server::start(control.clone(), None));
    notify(&Notice::Ready);
    let (workers, watched) = watch::channel(Vec::new());
    tokio::spawn(report_events(control.clone()));
    tokio::spawn(report_cluster(control.clone()));
    tokio::spawn(report_owners(control.clone(), watched.clone()));
    let probing = tokio::spawn(probe_workers(control.clone(), watched));
    #[cfg(feature = "services")]
    if options.drivers.has_job {
        tokio::spawn(jobs::report_job(control.clone()));
    }
    let plan = watch::Sender::new(PublishPlan::default());
    let writes_data = watch::Sender::new(false);
    #[cfg(feature = "services")]
    if options.drivers.has_topics {
        tokio::spawn(topics::run(control.clone(), plan.subscribe()));
    }
    let mut calls: JoinSet<()> = JoinSet::new();
    let mut lines = BufReader::new(stdin()).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        while calls.try_join_next().is_some() {}
        match serde_json::from_str(&line)? {
            Order::Workers(names) => {
                let ids: Result<Vec<NodeId>, _> = names.iter().map(|name| name.parse()).collect();
                workers.send_replace(ids?);
            }
            Order::Emit { worker } => drop(calls.spawn(emit_events(control.clone(), worker))),
            Order::Upload { number, worker, path } => {
                drop(calls.spawn(upload(control.clone(), number, worker, path)))
            }
            Order::Operate { number, worker, operation } => {
                calls.spawn(run_operation(control.clone(), number, worker, operation));
            }
            #[cfg(feature = "services")]
            Order::Job { count } => apply_job(&control, count).await,
            Order::Topics(changed) => {
                plan.send_replace(changed);
            }
            #[cfg(feature = "services")]
            Order::Data(order) => data::run(control.clone(), order, &writes_data).await,
            #[cfg(not(feature = "services"))]
            Order::Job { .. } | Order::Data(_) => return Err("this build has no services".into()),
            Order::Leave => {
                probing.abort();
                writes_data.send_replace(false);
                plan.send_modify(|plan| plan.is_over = true);
                let _ = timeout(FINISH_TIMEOUT, async { while calls.join_next().await.is_some() {} }).await;
                notify(&Notice::Leaving);
                break;
            }
            Order::Stop => break,
        }
    }
    probing.abort();
    #[cfg(feature = "services")]
    if let Some(operators) = operators {
        operators.close().await;
    }
    control.shutdown().await;
    Ok(())
}

async fn run_operation(control: Control, number: u64, worker: String, operation: Operation) {
    let result = scenarios::run(&control, &worker, operation).await;
    notify(&Notice::Done { number, result });
}

#[cfg(feature = "services")]
async fn apply_job(control: &Control, count: u32) {
    let result = jobs::apply(control, count).await.map_err(|error| error.to_string());
    notify(&Notice::JobApplied { result });
}

async fn report_events(control: Control) {
    let mut events = control.subscribe();
    while let Some(event) = events.next().await {
        match event {
            ClusterEvent::Member(MemberEvent::Down(boot)) => {
                notify(&Notice::Down { node: boot.node.to_string() })
            }
            ClusterEvent::Worker { worker, status, hosted } => {
                notify(&Notice::Worker { worker: worker.to_string(), status, hosted: hosted.is_some() });
            }
            ClusterEvent::Redelivered { count } => notify(&Notice::Redelivered { count }),
            _ => {}
        }
    }
}

async fn report_cluster(control: Control) {
    let mut cluster = control.cluster();
    loop {
        let view = cluster.borrow_and_update().clone();
        let active: Vec<&NodeId> = view.roster.active().map(|entry| &entry.node).collect();
        let alive = view.members.iter().map(|member| &member.boot.node).filter(|node| view.is_alive(node));
        notify(&Notice::Cluster {
            boot: view.local.to_string(),
            alive: alive.map(ToString::to_string).collect(),
            active: active.iter().map(ToString::to_string).collect(),
        });
        if cluster.changed().await.is_err() {
            return;
        }
    }
}

async fn report_owners(control: Control, mut workers: watch::Receiver<Vec<NodeId>>) {
    let mut ownership = control.ownership();
    let mut reported = Placement::default();
    loop {
        let owners = ownership.borrow_and_update().clone();
        let names = workers.borrow_and_update().clone();
        let acting = names
            .iter()
            .filter_map(|worker| Some((worker.to_string(), owners.acting_owner(worker)?.to_string())))
            .collect();
        let placement = owners.placement();
        let shares =
            placement.owner_nodes().iter().map(|node| (node.to_string(), placement.share(node))).collect();
        notify(&Notice::Owners { acting, shares, moves: moves(&reported, placement) });
        reported = placement.clone();
        tokio::select! {
            biased;
            changed = ownership.changed() => if changed.is_err() { return },
            changed = workers.changed() => if changed.is_err() { return },
        }
    }
}

fn moves(before: &Placement, after: &Placement) -> Moves {
    // The first placement does not count as a move, because the partitions had no owner before.
    if before.owner_nodes().is_empty() || before.owner_nodes() == after.owner_nodes() {
        return Moves::default();
    }
    let plan = Plan::between(before, after);
    Moves { partitions: plan.moves().len(), ideal: plan.ideal() }
}
