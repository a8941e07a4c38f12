//! Tests that `--log-format json` writes every log message as one JSON object per line.

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{TestEnv, eventually};
use crate::workers::via_control;

/// The trace ID that the caller passes in `TRACEPARENT`.
const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

fn lines(log: &str) -> Vec<Value> {
    let parse = |line: &str| -> Value {
        let value: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(["time", "level", "target", "message"].iter().all(|key| value[key].is_string()), "{line}");
        value
    };
    log.lines().map(parse).collect()
}

#[test]
fn log_lines_are_json_objects_with_the_handler_trace() {
    let mut env = TestEnv::with_debug_logs();
    env.variables = vec![("TRACEPARENT", format!("00-{TRACE}-b7ad6b7169203331-01"))];
    let json = ["--log-format", "json"];
    let mut control = env.agent("control-1", &json);
    control.wait_until_ready();
    let listen = control.listen();
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let allows = ["--drivers.process.programs", "true", "--drivers.process.roots", "/usr"];
    let worker = env
        .agent("worker-1", &[&role[..], &json, &allows, &["--drivers.process.memory-max", "8GiB"]].concat());
    worker.wait_until_ready();
    env.run(&via_control(&["exec", "worker-1"], &["true"])).exits_with(0);
    let warning = eventually("the worker warns about the memory limit", || {
        lines(&worker.log())
            .into_iter()
            .find(|line| line["message"].as_str().unwrap().contains("address space"))
    });
    assert_eq!((&warning["level"], &warning["trace_id"]), (&"WARN".into(), &TRACE.into()), "{warning}");
    assert_eq!(warning["span_id"].as_str().map(str::len), Some(16), "{warning}");

    let start = lines(&control.log()).into_iter().find(|line| line["message"] == "node started").unwrap();
    assert_eq!(start["fields"]["cluster"], "media", "{start}");
    assert_eq!(start["trace_id"], Value::Null, "{start}");
    control.signal(Signal::TERM);
    control.exits_with(0);
    lines(&control.log());
}

#[test]
fn startup_error_is_logged_as_json() {
    let env = TestEnv::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let probe = taken.local_addr().unwrap().to_string();
    let agent = [
        "agent",
        "--cluster",
        "media",
        "--secret-file",
        "secret",
        "--socket",
        "a.sock",
        "--log-format",
        "json",
    ];
    let output = env.run(&[&agent[..], &["--probe", &probe]].concat()).exits_with(1);
    let lines = lines(&output.err);
    let last = lines.last().unwrap();
    assert!(last["message"].as_str().unwrap().contains(&probe), "{last}");
    assert_eq!(last["level"], "ERROR");
}
