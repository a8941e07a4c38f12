//! The gRPC baseline: unary calls over a pool of TLS channels, using tonic. The code mirrors what tonic would
//! generate, so that the build does not need `protoc`.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Ready, ready, try_join_all};
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::certificate::{Identity, SERVER_NAME, parse_greeting};
use crate::Failure;
use crate::client::{Caller, Client, RoundRobin, reply, serve_orders, wait_for_stdin_eof};

/// The path of the only RPC method.
const PATH: &str = "/bench.Echo/Call";

/// The number of channels (connections) to each server. gRPC's performance guide recommends a pool for high
/// load.
const CHANNELS: usize = 4;

/// The request and response message.
#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(bytes = "bytes", tag = "1")]
    payload: Bytes,
}

/// The RPC method, which echoes its request.
struct Echo;

impl Service<Request<Message>> for Echo {
    type Response = Response<Message>;
    type Error = Status;
    type Future = Ready<Result<Response<Message>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Message>) -> Self::Future {
        ready(Ok(Response::new(request.into_inner())))
    }
}

/// The HTTP service that tonic's transport serves.
#[derive(Clone)]
struct EchoServer;

impl Service<http::Request<Body>> for EchoServer {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
            Ok(grpc.unary(Echo, request).await)
        })
    }
}

/// Runs the gRPC echo server.
pub(super) async fn serve() -> Result<(), Failure> {
    let identity = Identity::new()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    reply(&identity.greeting(listener.local_addr()?))?;
    let pem = tonic::transport::Identity::from_pem(&identity.certificate, &identity.key);
    let server = Server::builder().tls_config(ServerTlsConfig::new().identity(pem))?;
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    tokio::select! {
        biased;
        ended = wait_for_stdin_eof() => ended,
        served = server.serve_with_incoming(EchoServer, incoming) => Ok(served?),
    }
}

/// Runs the benchmark client, which executes the workloads that the parent process requests.
pub(super) async fn run_client(greetings: &[&str]) -> Result<(), Failure> {
    let mut pool = Vec::new();
    for _ in 0..CHANNELS {
        pool.push(try_join_all(greetings.iter().copied().map(connect)).await?);
    }
    reply("ready")?;
    serve_orders(Pool(pool)).await
}

async fn connect(greeting: &str) -> Result<Stub, Failure> {
    let (address, pem) = parse_greeting(greeting)?;
    let trust = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)).domain_name(SERVER_NAME);
    let endpoint = Channel::from_shared(format!("https://{address}"))?.tls_config(trust)?.tcp_nodelay(true);
    Ok(Stub(tonic::client::Grpc::new(endpoint.connect().await?)))
}

/// [`CHANNELS`] sets of channels, each with one channel per server. A caller uses one set.
struct Pool(Vec<Vec<Stub>>);

impl Client for Pool {
    type Caller = RoundRobin<Stub>;

    async fn callers(&self, count: usize) -> Result<Vec<Self::Caller>, Failure> {
        Ok((0..count).zip(self.0.iter().cycle()).map(|(number, set)| RoundRobin::new(set, number)).collect())
    }
}

#[derive(Clone)]
struct Stub(tonic::client::Grpc<Channel>);

impl Caller for Stub {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        self.0.ready().await?;
        let codec: ProstCodec<Message, Message> = ProstCodec::default();
        let request = Request::new(Message { payload: payload.clone() });
        let answer = self.0.unary(request, http::uri::PathAndQuery::from_static(PATH), codec).await?;
        let is_same = answer.into_inner().payload == payload;
        if is_same { Ok(()) } else { Err("the response differs from the request".into()) }
    }
}
