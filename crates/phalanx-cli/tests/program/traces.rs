//! Tests that a caller's trace continues through the agents into the program that they run.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// The `TRACEPARENT` of the calling script.
const CALLER: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// The bodies of all export requests that the agents have sent.
type Sent = Arc<Mutex<Vec<Vec<u8>>>>;

/// Starts an OTLP collector that stores request bodies without decoding them. Returns the bodies and its URL.
fn collector() -> (Sent, String) {
    let (sent, listener) = (Sent::default(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = format!("http://{}", listener.local_addr().unwrap());
    let kept = sent.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let kept = kept.clone();
            std::thread::spawn(move || serve(stream, &kept));
        }
    });
    (sent, address)
}

fn serve(stream: TcpStream, kept: &Sent) {
    let mut responses = stream.try_clone().unwrap();
    let mut stream = BufReader::new(stream);
    loop {
        let mut length = 0;
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).unwrap_or(0) == 0 {
                return;
            }
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).unwrap();
        kept.lock().unwrap().push(body);
        responses.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    }
}

fn bytes(digits: &str) -> Vec<u8> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn trace_continues_from_the_caller_through_the_agents_into_the_program() {
    let (sent, endpoint) = collector();
    let mut env = TestEnv::new();
    env.variables = vec![
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint),
        ("OTEL_BSP_SCHEDULE_DELAY", "50".to_owned()),
        ("TRACEPARENT", CALLER.to_owned()),
    ];
    let _cluster = Cluster::start(&env);
    let output =
        env.run(&via_control(&["exec", "worker-1"], &["sh", "-c", "echo $TRACEPARENT"])).exits_with(0);
    let fields: Vec<&str> = output.out.trim().split('-').collect();
    let caller: Vec<&str> = CALLER.split('-').collect();
    assert_eq!((fields.len(), fields[1], fields[3]), (4, caller[1], "01"), "{output:?}");
    assert_ne!(fields[2], caller[2], "starting the program must create its own span");

    let has = |body: &[u8], needle: &[u8]| body.windows(needle.len()).any(|window| window == needle);
    for (node, span) in [("worker-1", fields[2]), ("control-1", caller[2])] {
        eventually(&format!("{node} has exported its span"), || {
            let sent = sent.lock().unwrap();
            let of_node =
                sent.iter().filter(|body| has(body, node.as_bytes()) && has(body, &bytes(fields[1])));
            of_node.into_iter().any(|body| has(body, &bytes(span))).then_some(())
        });
    }
}
