//! Tests that a real Prometheus scrapes agents through one control node and fires the alerts in `deploy`.
//! Skipped if Prometheus is not installed.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;
use test_kit::{Process, free_port};

use crate::agents::{TestEnv, connect_tcp, eventually};
use crate::cluster::probe_address;

/// A Prometheus process, which is killed on drop.
struct Server {
    address: String,
    _process: Process,
}

impl Server {
    /// Starts a Prometheus that discovers all nodes through the control node's probe address, and scrapes
    /// them every second.
    fn start(env: &TestEnv, probe: &str) -> Self {
        let alerts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/prometheus/alerts.yaml");
        // Remove the `for:` delays, so that alerts fire immediately.
        let alerts = fs::read_to_string(alerts).unwrap();
        let alerts: Vec<&str> = alerts.lines().filter(|line| !line.trim().starts_with("for: ")).collect();
        fs::write(env.path("alerts.yaml"), alerts.join("\n")).unwrap();
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\n\
             rule_files: [alerts.yaml]\n\
             scrape_configs:\n  \
             - job_name: phalanx\n    \
             http_sd_configs: [{{ url: 'http://{probe}/v1/prometheus/targets', refresh_interval: 1s }}]\n"
        );
        fs::write(env.path("prometheus.yaml"), config).unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb"]);
        command.arg(format!("--web.listen-address={address}")).current_dir(env.path(""));
        let process = Process::logged(&mut command, env.path("prometheus.log")).unwrap();
        process.wait_until_logged("ready to receive web requests");
        Self { address, _process: process }
    }

    fn query(&self, path: &str) -> Value {
        let mut stream = connect_tcp(&self.address);
        // HTTP/1.0 avoids a chunked response.
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let body = response.split_once("\r\n\r\n").expect(&response).1;
        serde_json::from_str::<Value>(body).expect(body)["data"].clone()
    }

    /// Returns the sorted names of the targets that are up.
    fn targets(&self) -> Vec<String> {
        let targets = self.query("/api/v1/targets");
        let active = targets["activeTargets"].as_array().unwrap().iter();
        let up = active.filter(|target| target["health"] == "up");
        let mut names: Vec<String> =
            up.map(|target| target["labels"]["instance"].as_str().unwrap().to_owned()).collect();
        names.sort();
        names
    }

    fn firing(&self) -> Vec<String> {
        let alerts = self.query("/api/v1/alerts");
        let firing = alerts["alerts"].as_array().unwrap().iter().filter(|alert| alert["state"] == "firing");
        firing.map(|alert| alert["labels"]["alertname"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
#[ignore = "needs: promtool"]
fn killed_nodes_fire_their_alerts() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &["--probe", "127.0.0.1:0"]);
    control.wait_until_ready();
    let listen = control.listen();
    let credential = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let worker = env.agent("worker-1", &credential);
    worker.wait_until_ready();
    let server = Server::start(&env, &probe_address(&control));
    eventually("the control node and the worker behind it are scraped", || {
        (server.targets() == ["control-1", "worker-1"]).then_some(())
    });
    // Without their delays, the alerts about absent metrics fire until the first scrape.
    eventually("no alert fires", || server.firing().is_empty().then_some(()));
    worker.signal(Signal::KILL);
    eventually("the alert fires", || {
        server.firing().iter().any(|alert| alert == "PhalanxWorkersMissing").then_some(())
    });
    control.signal(Signal::KILL);
    eventually("the loss of all metrics fires an alert", || {
        server.firing().iter().any(|alert| alert == "PhalanxClusterUnreachable").then_some(())
    });
}
