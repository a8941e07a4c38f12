//! The plain TCP baseline: one connection per caller, without encryption or authentication.

use tokio::net::{TcpListener, TcpStream};

use super::stream_echo::{StreamCaller, echo};
use crate::Failure;
use crate::client::{Client, reply, serve_orders, wait_for_stdin_eof};

/// Runs the TCP echo server.
pub(super) async fn serve() -> Result<(), Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    reply(&listener.local_addr()?.to_string())?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.set_nodelay(true)?;
                echo(stream).await
            });
        }
    });
    wait_for_stdin_eof().await
}

/// Runs the client, which executes orders.
pub(super) async fn run_client(address: &str) -> Result<(), Failure> {
    reply("ready")?;
    serve_orders(Connections(address.to_owned())).await
}

struct Connections(String);

impl Client for Connections {
    type Caller = StreamCaller<TcpStream>;

    async fn callers(&self, count: usize) -> Result<Vec<Self::Caller>, Failure> {
        let mut callers = Vec::with_capacity(count);
        for _ in 0..count {
            let stream = TcpStream::connect(&self.0).await?;
            stream.set_nodelay(true)?;
            callers.push(StreamCaller::new(stream));
        }
        Ok(callers)
    }
}
