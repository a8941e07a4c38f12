//! Tests of agents and commands whose output is blocked, closed or on a full disk.

use std::fs::File;
use std::io::{ErrorKind, PipeReader, PipeWriter, Write, pipe};
use std::process::Stdio;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::Signal;

use crate::agents::{Running, TestEnv};

fn full() -> Stdio {
    File::options().write(true).open("/dev/full").unwrap().into()
}

/// Returns a pipe whose buffer is full, so that any write blocks.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().unwrap();
    let flags = fcntl_getfl(&writer).unwrap();
    fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
    let filled = std::iter::repeat_with(|| writer.write(b"-")).find_map(Result::err).unwrap();
    assert_eq!(filled.kind(), ErrorKind::WouldBlock);
    fcntl_setfl(&writer, flags).unwrap();
    (reader, writer)
}

/// Starts an agent that logs at trace level into a pipe. Also returns its socket path.
fn verbose_agent(env: &TestEnv, node: &str, errors: PipeWriter, more: &[&str]) -> (Running, String) {
    let socket = format!("{node}.sock");
    let agent =
        ["agent", "--cluster", "media", "--node", node, "--socket", &socket, "--listen", "127.0.0.1:0"];
    let arguments = [&agent[..], &["--log", "trace", "--preset", "local"], more].concat();
    (env.start_with(&arguments, Stdio::null(), Stdio::null(), errors.into()), socket)
}

#[test]
fn agent_serves_and_exits_while_its_log_is_blocked() {
    let env = TestEnv::new();
    let (_reader, writer) = full_pipe();
    let (mut agent, socket) = verbose_agent(&env, "a", writer, &["--secret-file", "secret"]);
    env.run(&["status", "--socket", &socket, "--wait", "30s"]).exits_with(0);
    agent.signal(Signal::TERM);
    agent.wait().exits_with(0);
}

#[test]
fn worker_stays_reachable_after_its_log_pipe_closes() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let listen = control.listen();
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let (reader, writer) = pipe().unwrap();
    let (mut worker, socket) = verbose_agent(&env, "worker-1", writer, &role);
    env.run(&["status", "--socket", &socket, "--wait", "30s"]).exits_with(0);
    drop(reader);
    // Requests through the socket and through the control node both make the worker write to its log.
    for _ in 0..3 {
        env.run(&["status", "--socket", &socket, "--ready"]).exits_with(0);
        control.cli(&["node", "describe", "worker-1"]).exits_with(0);
    }
    worker.signal(Signal::TERM);
    worker.wait().exits_with(0);
}

#[test]
fn successful_command_ignores_a_closed_pipe_and_unwritable_stderr() {
    let env = TestEnv::new();
    let check = ["config", "check", "--cluster", "media", "--secret-file", "secret"];
    env.start_with(&check, Stdio::null(), Stdio::piped(), full()).wait().exits_with(0);
    let show = ["config", "show", "--cluster", "media"];
    for command in [&["--help"][..], &["completion", "bash"], &["secret", "generate"], &show] {
        // Close the read end, as `| head -1` does after the first line.
        let (reader, writer) = pipe().unwrap();
        drop(reader);
        let output =
            env.start_with(command, Stdio::null(), writer.into(), Stdio::piped()).wait().exits_with(0);
        assert_eq!(output.err, "", "{command:?}");
    }
}

#[test]
fn failing_command_keeps_its_exit_code_on_a_closed_pipe() {
    let env = TestEnv::new();
    let address = format!("phalanx://{};discover=file", env.path("absent").display());
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    let discover = ["discover", &address, "-o", "json"];
    env.start_with(&discover, Stdio::null(), writer.into(), Stdio::piped()).wait().exits_with(3);
}

#[test]
fn command_fails_if_its_output_is_on_a_full_disk() {
    let env = TestEnv::new();
    for command in
        [&["completion", "bash"][..], &["secret", "generate"], &["config", "show", "--cluster", "media"]]
    {
        env.start_with(command, Stdio::null(), full(), Stdio::piped()).wait().exits_with(1);
    }
}
