//! A conference service. Each room is a named task on a worker, and its controller keeps the room's bill.
//!
//! ```text
//! export SECRET=$(phalanx secret generate)
//! NAME=web-1 cargo run -p examples --bin conference &
//! NAME=media-1 ROLE=worker cargo run -p examples --bin conference &
//!
//! curl -X PUT localhost:8080/rooms/lobby/ada       # joins, and opens the room if necessary
//! curl localhost:8080/rooms/lobby                  # the live state; /rooms lists the rooms
//! curl -X DELETE localhost:8080/rooms/lobby/ada    # leaves; a room ends with its last caller
//! curl localhost:8080/bills
//! ```
//!
//! For a cluster, start three control nodes with `CONTROLS=3`, their own `HTTP` and `LISTEN` addresses, and the same
//! `PEERS`. Each of them can answer any request.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use phalanx::prelude::*;
use phalanx::{ClusterState, Environment, FileStore, NamedError, TaskError, Transaction};

job_class! {
    /// A room passes each change of its callers on to its controller.
    struct Room = "room", version 1 { task: () => (), command: Change => (), event: Change, error: AnyError }
}

#[derive(Serialize, Deserialize)]
enum Change {
    Join(String),
    Leave(String),
}

/// The task on the worker. A real one would also mix the callers' audio.
async fn room(cx: TaskContext<Room>, (): ()) -> Result<(), AnyError> {
    let mut callers: Vec<String> = Vec::new();
    while let Some(signal) = cx.recv().await {
        let (change, reply) = match signal {
            Signal::Command(change, reply) => (change, reply),
            Signal::Stop { .. } => break,
            Signal::Status(_) => continue,
        };

        // A repeated request changes nothing.
        match &change {
            Change::Join(caller) if !callers.contains(caller) => callers.push(caller.clone()),
            Change::Leave(caller) if callers.contains(caller) => callers.retain(|other| other != caller),
            _ => {
                reply.send(Ok(())).await;
                continue;
            }
        }

        cx.send_event(change).await?;
        reply.send(Ok(())).await;
        if callers.is_empty() {
            break;
        }
    }
    Ok(())
}

/// The controller's state for one room. It moves with the room's worker from one control node to the next.
#[derive(Default, Serialize, Deserialize)]
struct Bill {
    room: String,
    present: u32,
    joins: u32,
}

/// The controller. It stores the bills in the cluster state, which exists once the control node has started.
#[derive(Clone, Default)]
struct Billing(Arc<OnceLock<ClusterState>>);

impl EventHandler<Room> for Billing {
    type State = Bill;

    async fn started(&self, _: &EventContext, bill: &mut Bill, name: Option<&str>) {
        bill.room = name.unwrap_or_default().to_owned();
    }

    async fn event(&self, _: &EventContext, bill: &mut Bill, change: Change) {
        match change {
            Change::Join(_) => {
                bill.present += 1;
                bill.joins += 1;
            }
            Change::Leave(_) => bill.present = bill.present.saturating_sub(1),
        }
    }

    async fn ended(&self, cx: &EventContext, bill: &mut Bill, end: Result<(), TaskError<AnyError>>) {
        let how = if end.is_ok() { "closed" } else { "lost" };
        let line = format!("{}: {} joins, {how}\n", bill.room, bill.joins);

        // An end may be repeated after a failover, so the task's ID is the key, and the first bill counts.
        let key = format!("bills/{}", cx.task);
        let write = Transaction::new().if_absent(&key).put(&key, line);
        loop {
            if let Some(state) = self.0.get()
                && let Ok(_) | Err(phalanx::StateError::ConditionFailed { .. }) =
                    state.commit(write.clone()).await
            {
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

type Reply = Result<String, (StatusCode, String)>;

fn unavailable(error: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn failure(error: NamedError<AnyError>) -> (StatusCode, String) {
    match error {
        NamedError::InvalidName => (StatusCode::BAD_REQUEST, error.to_string()),
        NamedError::NotRunning => (StatusCode::NOT_FOUND, "there is no such room".to_owned()),
        error => unavailable(error),
    }
}

async fn join(State(control): State<Control>, Path((room, caller)): Path<(String, String)>) -> Reply {
    let room = control.named::<Room>(room).get_or_start(()).await.map_err(failure)?;
    room.command(Change::Join(caller)).await.map_err(unavailable)?;
    Ok(format!("joined on {}\n", room.worker()))
}

async fn leave(State(control): State<Control>, Path((room, caller)): Path<(String, String)>) -> Reply {
    control.named::<Room>(room).command(Change::Leave(caller)).await.map_err(failure)?;
    Ok("left\n".to_owned())
}

async fn show(State(control): State<Control>, Path(room): Path<String>) -> Reply {
    let room = control.named::<Room>(room).get().await.map_err(failure)?;
    let room = room.ok_or(NamedError::NotRunning).map_err(failure)?;
    let bill = room.state::<Billing>().await.map_err(unavailable)?;
    Ok(format!("{} present, {} joins\n", bill.present, bill.joins))
}

async fn rooms(State(control): State<Control>) -> Reply {
    let names = control.names::<Room>().await.map_err(failure)?;
    Ok(names.into_iter().map(|name| name + "\n").collect())
}

async fn bills(State(control): State<Control>) -> Reply {
    let bills = control.state().list("bills/").await.map_err(unavailable)?;
    Ok(bills.iter().map(|bill| String::from_utf8_lossy(&bill.value)).collect())
}

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

#[tokio::main]
pub(crate) async fn main() -> anyhow::Result<()> {
    let secret: Secret = std::env::var("SECRET").context("set SECRET")?.parse()?;
    let name = std::env::var("NAME").context("set NAME")?;
    let peers = setting("PEERS", "127.0.0.1:7000");
    let peers = Vec::from_iter(peers.split(','));

    if setting("ROLE", "control") == "worker" {
        let worker = Worker::builder("conference", &secret).id(&name).peers(peers);
        let worker = worker.job::<Room>(task_fn(room)).start().await?;
        tokio::signal::ctrl_c().await?;
        worker.shutdown().await;
        return Ok(());
    }

    let billing = Billing::default();
    let control = Control::builder("conference", &secret)
        .id(&name)
        .listen(&setting("LISTEN", "127.0.0.1:7000"))
        .peers(peers)
        .expected_controls(setting("CONTROLS", "1").parse()?)
        .environment(Environment::real()?.with_store(FileStore::open(format!("{name}.redb"))?))
        .events::<Room>(billing.clone())
        .start()
        .await?;
    billing.0.get_or_init(|| control.state());
    control.wait_ready().await?;

    let app = Router::new()
        .route("/rooms", get(rooms))
        .route("/rooms/{room}", get(show))
        .route("/rooms/{room}/{caller}", put(join).delete(leave))
        .route("/bills", get(bills))
        .with_state(control.clone());
    let listener = tokio::net::TcpListener::bind(setting("HTTP", "127.0.0.1:8080")).await?;
    axum::serve(listener, app).with_graceful_shutdown(async { _ = tokio::signal::ctrl_c().await }).await?;
    control.shutdown().await;
    Ok(())
}
