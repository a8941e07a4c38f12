//! TCP and HTTP probes of a local port. Only the first line of a response is read, because a server may send
//! without end.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use rustix::io::Errno;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Probe, listeners};

/// The maximum length of an HTTP status line in bytes.
const LINE_BYTES_MAX: u64 = 1_024;

/// Runs a TCP or HTTP probe against the local address `at`, or against any local address if `at` is
/// unspecified. The inner result says whether the probe passed, and if not, why.
///
/// # Errors
///
/// Fails if the worker lacks a resource for the probe, such as a file descriptor. This does not mean that the
/// program is unhealthy.
pub(crate) async fn run_probe(
    probe: &Probe,
    at: IpAddr,
    time_limit: Duration,
) -> io::Result<Result<(), String>> {
    let probing = async {
        match probe {
            Probe::Port(port) => connect(at, *port).await.map(|_| Ok(())),
            Probe::Http { port, path } => {
                first_line(at, *port, path).await.map(|line| check_status_line(&line))
            }
            Probe::Named { port, .. } => Ok(Err(format!("the task has no port named {port}"))),
            Probe::Command(_) => Ok(Err("a command probe cannot run over the network".to_owned())),
        }
    };
    match timeout(time_limit, probing).await {
        Ok(Err(error)) if !is_exhaustion(&error) => Ok(Err(error.to_string())),
        Ok(result) => result,
        Err(_) => Ok(Err(timeout_message(time_limit))),
    }
}

/// Whether the worker has run out of file descriptors, memory or local ports.
fn is_exhaustion(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS | Errno::ADDRNOTAVAIL))
}

/// Returns the failure message for a check that timed out.
pub(crate) fn timeout_message(time_limit: Duration) -> String {
    format!("no response within {time_limit:?}")
}

/// Connects to `port` at the address `at`. If `at` is unspecified (such as `0.0.0.0`), tries the IPv4
/// loopback first, then each local address that has a listener on the port, and finally the IPv6 loopback.
async fn connect(at: IpAddr, port: u16) -> io::Result<TcpStream> {
    if !at.is_unspecified() {
        return TcpStream::connect((at, port)).await;
    }
    let refusal = match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
        Err(error) if !is_exhaustion(&error) => error,
        result => return result,
    };
    let listened = listeners::addresses(port)?.into_iter().filter(|address| !address.is_unspecified());
    for address in listened.chain([Ipv6Addr::LOCALHOST.into()]) {
        match TcpStream::connect((address, port)).await {
            // Here this error means that the machine lacks the address, for example because IPv6 is disabled.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable || !is_exhaustion(&error) => {}
            result => return result,
        }
    }
    Err(refusal)
}

/// Checks the status line of an HTTP response.
fn check_status_line(line: &str) -> Result<(), String> {
    let mut fields = line.split_ascii_whitespace();
    let is_http = fields.next().is_some_and(|field| field.starts_with("HTTP/1."));
    match fields.next().and_then(|status| status.parse::<u16>().ok()).filter(|_| is_http) {
        Some(200..=399) => Ok(()),
        Some(_) => Err(line.trim_end().to_owned()),
        None => Err("the response is not HTTP".to_owned()),
    }
}

async fn first_line(at: IpAddr, port: u16, path: &str) -> io::Result<String> {
    let mut stream = connect(at, port).await?;
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost:{port}\r\nUser-Agent: phalanx-health\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut line = Vec::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_until(b'\n', &mut line).await?;
    Ok(String::from_utf8_lossy(&line).into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    /// Starts a server that sends these bytes on one connection and keeps it open. Returns its port.
    async fn server(response: Vec<u8>) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            // The client may disconnect before everything is written.
            let _ = stream.write_all(&response).await;
            std::future::pending::<()>().await;
        });
        port
    }

    async fn probe_response(response: impl Into<Vec<u8>>) -> Result<(), String> {
        let port = server(response.into()).await;
        run_probe(&Probe::Http { port, path: "/health".into() }, HERE, LONG).await.unwrap()
    }

    #[tokio::test]
    async fn http_probe_checks_status_line() {
        assert_eq!(probe_response("HTTP/1.1 204 No Content\r\n").await, Ok(()));
        assert_eq!(probe_response("HTTP/1.0 302 Found\r\n").await, Ok(()));
        let down = probe_response("HTTP/1.1 503 Service Unavailable\r\n").await;
        assert_eq!(down, Err("HTTP/1.1 503 Service Unavailable".to_owned()));
        assert!(probe_response("SSH-2.0-x\r\n").await.unwrap_err().contains("is not HTTP"));
        assert!(probe_response(vec![b'x'; 1 << 20]).await.is_err(), "a flood without a line break");
    }

    #[tokio::test]
    async fn unresponsive_server_times_out() {
        let port = server(Vec::new()).await;
        let probe = Probe::Http { port, path: "/".into() };
        assert_eq!(
            run_probe(&probe, HERE, Duration::from_millis(50)).await.unwrap(),
            Err("no response within 50ms".to_owned())
        );
    }

    #[tokio::test]
    async fn port_probe_passes_only_with_a_listener() {
        // A closed listener must refuse connections at once.
        if test_kit::rerun_in_own_process() {
            return;
        }

        // On Linux, 127.0.0.2 is an address of the machine that a connection to 127.0.0.1 does not reach, like a LAN address.
        let addresses = ["127.0.0.1:0"].into_iter().chain(cfg!(target_os = "linux").then_some("127.0.0.2:0"));
        for address in addresses {
            let listener = TcpListener::bind(address).await.unwrap();
            let probe = Probe::Port(listener.local_addr().unwrap().port());
            assert_eq!(run_probe(&probe, HERE, LONG).await.unwrap(), Ok(()), "{address}");
            drop(listener);
            assert!(run_probe(&probe, HERE, LONG).await.unwrap().is_err(), "{address}");
        }
    }

    /// A health probe that cannot get a file descriptor must return an error, and must not report the program
    /// as unhealthy. The test reruns itself in a child process with a low open-file limit, so that other
    /// tests are not affected.
    #[tokio::test]
    async fn a_check_without_a_file_descriptor_has_no_verdict() {
        const IN_CHILD: &str = "PHALANX_TEST_FEW_FILES";
        if std::env::var_os(IN_CHILD).is_none() {
            let mut child = std::process::Command::new("sh");
            child.args(["-c", "ulimit -n 64 && exec \"$0\" a_check_without_a_file_descriptor"]);
            let output = child.arg(std::env::current_exe().unwrap()).env(IN_CHILD, "1").output().unwrap();
            return assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let files: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
        for probe in [Probe::Port(port), Probe::Http { port, path: "/".into() }] {
            assert!(run_probe(&probe, HERE, LONG).await.is_err(), "{probe}");
        }
        drop(files);
        assert_eq!(run_probe(&Probe::Port(port), HERE, LONG).await.unwrap(), Ok(()));
    }
}
