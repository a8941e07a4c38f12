//! Tests of dialling from networks whose only way out is a proxy, using Squid and small fake proxies.

use std::fs;
use std::future::pending;
use std::net::IpAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId, Role, TransportKind};
use test_kit::{Process, free_port, until};
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener as TokioListener, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_rustls::LazyConfigAcceptor;

use super::*;
use crate::faulty_network::FaultyNetwork;
use crate::http_head::read_head;
use crate::network::{Connecting, Network, Tcp, TcpListener, UdpSocket};
use crate::network_tokio::{TokioNetwork, find_proxy};
use crate::tls::{ALPN_HTTP, Tls};
use crate::{
    AdmitAll, DialError, Endpoint, EndpointConfig, Link, LocalNode, Seams, Secret, SystemEntropy, TlsProvider,
};

/// A network that blocks UDP, together with its proxy settings.
#[derive(Clone)]
struct RestrictedNetwork {
    udp: FaultyNetwork,
    rules: Arc<Mutex<Rules>>,
    /// The ports to which TCP connections were attempted.
    connected: Arc<Mutex<Vec<u16>>>,
}

#[derive(Clone, Default)]
struct Rules {
    /// The value of `HTTPS_PROXY`.
    proxy: String,
    /// The value of `NO_PROXY`.
    exceptions: String,
    /// The only TCP port that is reachable, or `None` if all are.
    open: Option<u16>,
}

impl RestrictedNetwork {
    fn new(rules: Rules) -> Self {
        let udp = FaultyNetwork::new();
        udp.block();
        Self { udp, rules: Arc::new(Mutex::new(rules)), connected: Arc::default() }
    }

    /// Returns rules under which only the proxy on `port` is reachable. `user` is the `USER:PASSWORD@` prefix
    /// of its URL, or empty.
    fn behind(port: u16, user: &str) -> Rules {
        Rules { proxy: format!("http://{user}127.0.0.1:{port}"), open: Some(port), ..Rules::default() }
    }
}

impl Network for RestrictedNetwork {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        self.udp.bind(listen)
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        Some(Arc::new(self.clone()))
    }
}

impl Tcp for RestrictedNetwork {
    fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        TokioNetwork.tcp().unwrap().listen(listen)
    }

    fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting {
        self.connected.lock().unwrap().push(address.port());
        if self.rules.lock().unwrap().open.is_some_and(|open| open != address.port()) {
            return Box::pin(pending());
        }
        TokioNetwork.tcp().unwrap().connect(from, address)
    }

    fn web_proxy(&self, name: Option<&str>, address: SocketAddr) -> FindingProxy {
        let Rules { proxy, exceptions, .. } = self.rules.lock().unwrap().clone();
        let settings = Settings::read(|name| match name {
            "https_proxy" => Some(proxy.clone()),
            "no_proxy" => Some(exceptions.clone()),
            _ => None,
        });
        find_proxy(settings, name, address)
    }
}

/// Creates two nodes of one cluster. The first is on `network` and knows the second as `stack_control.test`.
fn nodes(network: &RestrictedNetwork) -> (Endpoint, Endpoint) {
    test_kit::start_watchdog();
    let secret = Secret::generate(&SystemEntropy::new());
    let bind = |name, network: &dyn Network| {
        let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
        let local = LocalNode { cluster: "media".into(), boot, role: Role::Control };
        let listen_addr = "127.0.0.1:0".parse().unwrap();
        let seams = Seams { network, ..Seams::real() };
        let config = EndpointConfig::default();
        Endpoint::bind(config, local, (&secret).into(), listen_addr, &seams, Arc::new(AdmitAll)).unwrap()
    };
    let a = bind("a", network);
    let b = bind("b", &TokioNetwork);
    a.host_names().note(b.local_addr().ip(), &"stack_control.test.".parse().unwrap());
    (a, b)
}

/// Dials `b` from `a` over any transport that works.
async fn dial(a: &Endpoint, b: &Endpoint) -> Result<Link, DialError> {
    let mut accepted = Vec::new();
    let accept = async {
        while let Some(link) = b.accept().await {
            accepted.push(link);
        }
    };
    tokio::select! {
        biased;
        outcome = a.dial(b.local_addr()) => outcome,
        () = accept => unreachable!("the endpoint is still open"),
    }
}

async fn listen() -> (TokioListener, u16) {
    let listener = TokioListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// A Squid process started by a test, which is killed on drop.
struct Squid {
    _process: Process,
    port: u16,
    _directory: tempfile::TempDir,
}

impl Squid {
    /// Starts a Squid that allows the user `aladdin` to connect to the port `open`.
    async fn start(open: u16) -> Self {
        let directory = tempfile::Builder::new().permissions(world_readable()).tempdir().unwrap();
        let port = free_port();
        let path = |name: &str| directory.path().join(name).display().to_string();
        fs::write(path("hosts"), "127.0.0.1 stack_control.test\n").unwrap();
        // The password is `open sesame`.
        fs::write(path("users"), "aladdin:$apr1$phalanx1$s/WRioOXt1GLBAdU6KZ/u.\n").unwrap();
        let configuration = format!(
            "http_port 127.0.0.1:{port}\nhosts_file {}\nauth_param basic program /usr/lib/squid/basic_ncsa_auth {}\n\
             auth_param basic children 1\nacl known proxy_auth REQUIRED\nacl open port {open}\nhttp_access deny !open\n\
             http_access allow known\nhttp_access deny all\ncache deny all\naccess_log none\ncache_log /dev/null\n\
             pid_filename none\nnetdb_filename none\npinger_enable off\nshutdown_lifetime 0 seconds\ncoredump_dir {}\n",
            path("hosts"),
            path("users"),
            directory.path().display(),
        );
        fs::write(path("squid.conf"), configuration).unwrap();

        // Squid names its shared memory after the service, and cannot start if another user's Squid has the same name.
        let user = std::os::unix::fs::MetadataExt::uid(&fs::metadata(directory.path()).unwrap());
        let mut command = Command::new("/usr/sbin/squid");
        command.args(["-N", "-n", &format!("phalanx{user}"), "-f", &path("squid.conf")]);
        let process = Process::logged(&mut command, path("log").into());
        let process = process.expect("the Debian package squid should be installed");
        until("Squid listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
        Self { _process: process, port, _directory: directory }
    }
}

/// Returns permissions that let Squid, which runs as its own user, read its files.
fn world_readable() -> fs::Permissions {
    std::os::unix::fs::PermissionsExt::from_mode(0o755)
}

#[tokio::test]
#[ignore = "needs: squid"]
async fn squid_tunnels_a_link_for_an_authenticated_user() {
    let network = RestrictedNetwork::new(Rules::default());
    let (a, b) = nodes(&network);
    let squid = Squid::start(b.local_addr().port()).await;
    let refused = async |user: &str, address: SocketAddr, expected: &str| {
        *network.rules.lock().unwrap() = RestrictedNetwork::behind(squid.port, user);
        let error = a.dial_over(address, TransportKind::WebSocket).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("secret-1"), "{expected}: {error}");
    };
    refused("", b.local_addr(), "requires authentication").await;
    refused("aladdin:secret-1@", b.local_addr(), "rejected the user name and password").await;
    let closed = SocketAddr::new(b.local_addr().ip(), 9);
    refused("aladdin:open%20sesame@", closed, "stack_control.test:9 (403 Forbidden)").await;
    network.connected.lock().unwrap().clear();
    let link = dial(&a, &b).await.unwrap();
    assert_eq!(link.transport(), Some(TransportKind::WebSocket));
    assert!(network.connected.lock().unwrap().contains(&squid.port));
}

/// Starts a fake proxy that replies to each request with `answer` after the delay `after`, and returns its
/// port. A 200 response opens a tunnel to the requested port on localhost.
async fn proxy(answer: &'static str, after: Duration) -> u16 {
    let (listener, port) = listen().await;
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            tokio::spawn(async move {
                let head = String::from_utf8(read_head(&mut near).await.unwrap().unwrap()).unwrap();
                let target = head.strip_prefix("CONNECT stack_control.test:").unwrap();
                let target: u16 = target.split(' ').next().unwrap().parse().unwrap();
                sleep(after).await;
                near.write_all(answer.as_bytes()).await.unwrap();
                if answer.contains(" 200 ") {
                    let mut far = TcpStream::connect(("127.0.0.1", target)).await.unwrap();
                    let _ = copy_bidirectional(&mut near, &mut far).await;
                }
            });
        }
    });
    port
}

#[tokio::test]
async fn slow_proxy_gets_a_full_dial_timeout_after_other_transports() {
    let port = proxy("HTTP/1.1 200 OK\r\n\r\n", Duration::from_millis(2_500)).await;
    let (a, b) = nodes(&RestrictedNetwork::new(RestrictedNetwork::behind(port, "")));
    let begin = Instant::now();
    let link = dial(&a, &b).await.unwrap();
    assert_eq!(link.transport(), Some(TransportKind::WebSocket));
    assert!(begin.elapsed() > EndpointConfig::default().dial_timeout, "{:?}", begin.elapsed());
}

#[tokio::test]
async fn unresponsive_proxy_is_named_in_the_dial_error() {
    let port = proxy("", Duration::from_secs(60)).await;
    let (a, b) = nodes(&RestrictedNetwork::new(RestrictedNetwork::behind(port, "")));
    let error = a.dial_over(b.local_addr(), TransportKind::WebSocket).await.unwrap_err().to_string();
    assert!(error.contains(&format!("127.0.0.1:{port} has not answered")), "{error}");
}

#[tokio::test]
async fn no_proxy_entry_or_refusing_proxy_falls_back_to_direct_connection() {
    let port = proxy("HTTP/1.1 403 Forbidden\r\n\r\n", Duration::ZERO).await;
    for (exceptions, uses_proxy) in [("", true), ("a.b,.test", false)] {
        let rules =
            Rules { exceptions: exceptions.to_owned(), open: None, ..RestrictedNetwork::behind(port, "") };
        let network = RestrictedNetwork::new(rules);
        let (a, b) = nodes(&network);
        let (link, _accepted) =
            tokio::join!(a.dial_over(b.local_addr(), TransportKind::WebSocket), b.accept());
        assert!(link.is_ok(), "{link:?}");
        assert_eq!(network.connected.lock().unwrap().contains(&port), uses_proxy);
    }
}

#[tokio::test]
async fn websocket_sends_sni_for_host_names_only() {
    let listener = TokioListener::bind("0.0.0.0:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let tls = Tls::new(&TlsProvider::ring(), &SystemEntropy::new()).unwrap().over_tcp.server(&[ALPN_HTTP]);
    let (a, _) = nodes(&RestrictedNetwork::new(Rules::default()));
    for (ip, name, host) in [
        ([127, 0, 0, 1], Some("stack_control.test"), format!("\r\nHost: stack_control.test:{port}\r\n")),
        ([127, 0, 0, 2], None, format!("\r\nHost: 127.0.0.2:{port}\r\n")),
    ] {
        let serve = async {
            let (io, _) = listener.accept().await.unwrap();
            let hello = LazyConfigAcceptor::new(Default::default(), io).await.unwrap();
            assert_eq!(hello.client_hello().server_name(), name);
            let mut stream = hello.into_stream(tls.clone()).await.unwrap();
            String::from_utf8(read_head(&mut stream).await.unwrap().unwrap()).unwrap()
        };
        let dial = a.dial_over((ip, port).into(), TransportKind::WebSocket);
        let (outcome, head) = tokio::join!(dial, serve);
        assert!(outcome.is_err() && head.contains(&host), "{head}");
    }
}
