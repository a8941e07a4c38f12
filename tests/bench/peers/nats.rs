//! The NATS baseline: request and reply through Debian's `nats-server`.

use std::process::Command;

use bytes::Bytes;
use futures_util::StreamExt;

use super::pair::Pair;
use crate::Failure;
use crate::client::{Caller, Client, reply, serve_orders, wait_for_stdin_eof};
use crate::helper::{ExternalServer, Helper, free_address};
use crate::install::program;

/// The NATS subject of the requests.
const SUBJECT: &str = "bench.echo";

/// Starts the NATS server, the responder and the client.
pub(super) fn start() -> Result<Pair, Failure> {
    let server = program("nats-server").ok_or("nats-server is not installed")?;
    let address = free_address()?;
    let port = address.port().to_string();
    let mut command = Command::new(server);
    let between = ExternalServer::start_listening(command.args(["-a", "127.0.0.1", "-p", &port]), address)?;
    let address = address.to_string();
    let responder = Helper::role("nats-responder", &[&address])?;
    let client = Helper::role("nats-client", &[&address])?;
    Ok(Pair::new(client, responder, Some(between)))
}

/// Runs the responder, which echoes each request.
pub(super) async fn serve(address: &str) -> Result<(), Failure> {
    let client = async_nats::connect(address).await?;
    let mut requests = client.subscribe(SUBJECT).await?;
    client.flush().await?;
    reply("ready")?;
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            if let Some(reply) = request.reply {
                client.publish(reply, request.payload).await?;
            }
        }
        Ok::<(), Failure>(())
    });
    wait_for_stdin_eof().await
}

/// Runs the client, which executes orders.
pub(super) async fn run_client(address: &str) -> Result<(), Failure> {
    let client = async_nats::connect(address).await?;
    reply("ready")?;
    serve_orders(Requests(client)).await
}

#[derive(Clone)]
struct Requests(async_nats::Client);

impl Client for Requests {
    type Caller = Self;

    async fn callers(&self, count: usize) -> Result<Vec<Self>, Failure> {
        Ok(vec![self.clone(); count])
    }
}

impl Caller for Requests {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let answer = self.0.request(SUBJECT, payload.clone()).await?;
        if answer.payload == payload { Ok(()) } else { Err("the response differs from the request".into()) }
    }
}
