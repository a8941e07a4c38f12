//! The PostgreSQL baseline: a `SKIP LOCKED` queue on one Debian server with default settings, so with synchronous commits.
//!
//! A job takes two commits: its insertion, and the transaction that claims it and stores its result. The consumers share
//! the pushers' process, and both wake each other in memory, which spares the baseline polling and `NOTIFY`.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep};
use tokio_postgres::{NoTls, Statement};

use crate::Failure;
use crate::client::{Caller, Client, reply, serve_orders};
use crate::helper::{Helper, free_address};
use crate::order::{Measurement, Order};

const CONSUMERS: usize = 16;
const START_MAX: Duration = Duration::from_secs(20);

/// The user `nobody`. PostgreSQL refuses to run as root.
const UNPRIVILEGED: u32 = 65_534;

const SCHEMA: &str = "CREATE TABLE jobs (id bigint PRIMARY KEY, payload bytea NOT NULL, result bytea);
                      CREATE INDEX waiting ON jobs (id) WHERE result IS NULL";
const PUSH: &str = "INSERT INTO jobs (id, payload) VALUES ($1, $2)";
const CLAIM: &str =
    "SELECT id, payload FROM jobs WHERE result IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
const FINISH: &str = "UPDATE jobs SET result = $2 WHERE id = $1";

/// A running server and the process that pushes and runs its jobs.
pub(crate) struct Postgres {
    client: Helper,
    _server: Server,
}

struct Server {
    data: PathBuf,
}

impl Server {
    fn control(&self, arguments: &[&str]) -> Result<(), Failure> {
        let mut versions =
            std::fs::read_dir("/usr/lib/postgresql").map_err(|_| "PostgreSQL is not installed")?;
        let mut command =
            Command::new(versions.next().ok_or("PostgreSQL is not installed")??.path().join("bin/pg_ctl"));
        command.args(arguments).arg("--pgdata").arg(&self.data).current_dir(&self.data);
        if self.data.metadata()?.uid() == UNPRIVILEGED {
            command.uid(UNPRIVILEGED);
        }

        let output = command.output()?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.control(&["stop", "--mode=immediate"]);
    }
}

impl Postgres {
    /// Starts the server in the empty directory `data`, and then the client.
    pub(crate) fn start(data: &Path) -> Result<Self, Failure> {
        if data.metadata()?.uid() == 0 {
            chown(data, Some(UNPRIVILEGED), None)?;
        }

        let server = Server { data: data.to_owned() };
        let port = free_address()?.port().to_string();
        server.control(&["initdb", "-o", "--username=bench --auth=trust"])?;
        server.control(&["start", "--log=log", "-o", &format!("-p {port} -k '' -h 127.0.0.1")])?;
        Ok(Self { client: Helper::role("postgres-client", &[&port])?, _server: server })
    }

    pub(crate) fn measure(&mut self, order: &Order) -> Result<Measurement, Failure> {
        self.client.execute(order)
    }
}

/// The state that pushers and consumers share.
struct Queue {
    port: String,
    next: AtomicI64,
    /// Has a permit for each job that no consumer has claimed.
    unclaimed: Semaphore,
    waiting: Mutex<BTreeMap<i64, oneshot::Sender<()>>>,
}

impl Queue {
    async fn connect(&self) -> Result<tokio_postgres::Client, Failure> {
        let parameters = format!("host=127.0.0.1 port={} user=bench dbname=postgres", self.port);
        let deadline = Instant::now() + START_MAX;
        loop {
            match tokio_postgres::connect(&parameters, NoTls).await {
                Ok((client, connection)) => {
                    tokio::spawn(connection);
                    return Ok(client);
                }
                // The connections of the previous round may still be closing.
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn consume(self: Arc<Self>) -> Result<(), Failure> {
        let mut client = self.connect().await?;
        let claim = client.prepare(CLAIM).await?;
        let finish = client.prepare(FINISH).await?;
        loop {
            self.unclaimed.acquire().await?.forget();
            let transaction = client.transaction().await?;
            let Some(job) = transaction.query_opt(&claim, &[]).await? else {
                // The job that this query could see was claimed by a consumer that came later.
                self.unclaimed.add_permits(1);
                continue;
            };

            let id: i64 = job.get(0);
            transaction.execute(&finish, &[&id, &job.get::<_, &[u8]>(1)]).await?;
            transaction.commit().await?;
            self.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&id).map(|done| done.send(()));
        }
    }
}

pub(super) async fn run_client(port: &str) -> Result<(), Failure> {
    let queue = Arc::new(Queue {
        port: port.to_owned(),
        next: AtomicI64::new(0),
        unclaimed: Semaphore::new(0),
        waiting: Mutex::default(),
    });
    queue.connect().await?.batch_execute(SCHEMA).await?;

    let consumers =
        futures_util::future::select_all((0..CONSUMERS).map(|_| tokio::spawn(queue.clone().consume())));
    reply("ready")?;
    tokio::select! {
        served = serve_orders(queue) => served,
        (failed, ..) = consumers => failed?,
    }
}

impl Client for Arc<Queue> {
    type Caller = Pusher;

    async fn callers(&self, count: usize) -> Result<Vec<Pusher>, Failure> {
        // Autovacuum would come too late for rounds of a few seconds.
        self.connect().await?.batch_execute("VACUUM jobs").await?;

        let mut pushers = Vec::new();
        for _ in 0..count {
            let client = self.connect().await?;
            pushers.push(Pusher { push: client.prepare(PUSH).await?, client, queue: self.clone() });
        }
        Ok(pushers)
    }
}

struct Pusher {
    client: tokio_postgres::Client,
    push: Statement,
    queue: Arc<Queue>,
}

impl Caller for Pusher {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let id = self.queue.next.fetch_add(1, Ordering::Relaxed);
        let (done, result) = oneshot::channel();
        self.queue.waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(id, done);

        self.client.execute(&self.push, &[&id, &&payload[..]]).await?;
        self.queue.unclaimed.add_permits(1);
        Ok(result.await?)
    }
}
