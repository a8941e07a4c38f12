//! Tests of agents and commands whose output is blocked, closed or on a full disk.

use std::fs::File;
use std::io::{ErrorKind, PipeReader, PipeWriter, Write, pipe};
use std::process::Stdio;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::Signal;

use crate::agents::{Place, Running};

fn full() -> Stdio {
    File::options().write(true).open("/dev/full").unwrap().into()
}

/// Returns a pipe whose buffer is full, so that any write blocks.
fn stuck() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().unwrap();
    let flags = fcntl_getfl(&writer).unwrap();
    fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
    let filled = std::iter::repeat_with(|| writer.write(b"-")).find_map(Result::err).unwrap();
    assert_eq!(filled.kind(), ErrorKind::WouldBlock);
    fcntl_setfl(&writer, flags).unwrap();
    (reader, writer)
}

/// Starts an agent that logs at trace level into a pipe. Also returns its socket path.
fn talkative(place: &Place, node: &str, errors: PipeWriter, more: &[&str]) -> (Running, String) {
    let socket = format!("{node}.sock");
    let agent =
        ["agent", "--cluster", "media", "--node", node, "--socket", &socket, "--listen", "127.0.0.1:0"];
    let arguments = [&agent[..], &["--log", "trace", "--preset", "local"], more].concat();
    (place.start_at(&arguments, Stdio::null(), Stdio::null(), errors.into()), socket)
}

#[test]
fn an_agent_whose_log_nobody_reads_serves_and_leaves() {
    let place = Place::new();
    let (_reader, writer) = stuck();
    let (mut agent, socket) = talkative(&place, "a", writer, &["--secret-file", "secret"]);
    place.run(&["status", "--socket", &socket, "--wait", "30s"]).ends_with(0);
    agent.signal(Signal::TERM);
    agent.end().ends_with(0);
}

#[test]
fn a_worker_whose_log_has_lost_its_reader_is_reached() {
    let place = Place::new();
    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    let listen = control.listen();
    let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let (reader, writer) = pipe().unwrap();
    let (mut worker, socket) = talkative(&place, "worker-1", writer, &told);
    place.run(&["status", "--socket", &socket, "--wait", "30s"]).ends_with(0);
    drop(reader);
    // Requests through the socket and through the control node both make the worker write to its log.
    for _ in 0..3 {
        place.run(&["status", "--socket", &socket, "--ready"]).ends_with(0);
        control.ask(&["node", "describe", "worker-1"]).ends_with(0);
    }
    worker.signal(Signal::TERM);
    worker.end().ends_with(0);
}

#[test]
fn a_command_that_has_done_its_work_succeeds_whoever_reads_it() {
    let place = Place::new();
    let check = ["config", "check", "--cluster", "media", "--secret-file", "secret"];
    place.start_at(&check, Stdio::null(), Stdio::piped(), full()).end().ends_with(0);
    let show = ["config", "show", "--cluster", "media"];
    for command in [&["--help"][..], &["completion", "bash"], &["secret", "generate"], &show] {
        // Close the read end, as `| head -1` does after the first line.
        let (reader, writer) = pipe().unwrap();
        drop(reader);
        let said = place.start_at(command, Stdio::null(), writer.into(), Stdio::piped()).end().ends_with(0);
        assert_eq!(said.err, "", "{command:?}");
    }
}

#[test]
fn a_command_that_fails_has_its_code_whoever_reads_it() {
    let place = Place::new();
    let address = format!("phalanx://{};discover=file", place.path("absent").display());
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    let discover = ["discover", &address, "-o", "json"];
    place.start_at(&discover, Stdio::null(), writer.into(), Stdio::piped()).end().ends_with(3);
}

#[test]
fn what_a_full_disk_does_not_take_is_no_success() {
    let place = Place::new();
    for command in
        [&["completion", "bash"][..], &["secret", "generate"], &["config", "show", "--cluster", "media"]]
    {
        place.start_at(command, Stdio::null(), full(), Stdio::piped()).end().ends_with(1);
    }
}
