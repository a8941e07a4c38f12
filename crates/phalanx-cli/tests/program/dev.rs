//! Tests of `phalanx dev`, of `phalanx batch run --local`, and of how commands select their cluster.

use std::fs;
use std::io::BufRead;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use phalanx::BatchState;
use phalanx_operator::{Client, CommandBatchBuilder};
use rustix::process::{Pid, Signal, kill_process};
use test_kit::write_executable;

use crate::agents::{CommandOutput, Running, TestEnv, eventually};

/// Returns an environment with its own home and temporary directories, no Docker daemon, and the script `greet`.
fn machine() -> TestEnv {
    let mut env = TestEnv::new();
    let path = |name| env.path(name).display().to_string();
    let variables = vec![
        ("HOME", path("")),
        ("XDG_STATE_HOME", path("state")),
        ("TMPDIR", path("tmp")),
        ("DOCKER_HOST", format!("unix://{}", path("no-docker.sock"))),
        ("GREETING", "hello".to_owned()),
    ];
    env.variables = variables;
    fs::create_dir(env.path("tmp")).unwrap();
    write_executable(env.path("greet"), "#!/bin/sh\necho \"$GREETING $1\"\n");
    env
}

fn run(env: &TestEnv, line: &str) -> CommandOutput {
    env.run(&line.split(' ').collect::<Vec<_>>())
}

/// Starts `phalanx dev`, and returns it with the process IDs of its nodes once it is ready.
fn start(env: &TestEnv) -> (Running, Vec<Pid>) {
    let banner = fs::File::create(env.path("banner")).unwrap();
    let dev = env.start_with(&["dev"], Stdio::null(), banner.into(), Stdio::piped());
    run(env, "status --cluster local-dev --wait 60s").exits_with(0);
    let banner = fs::read_to_string(env.path("banner")).unwrap();
    assert!(!banner.contains("token"), "{banner}");
    let pids = banner.lines().filter_map(|line| Pid::from_raw(line.split_once(" PID ")?.1.parse().ok()?));
    (dev, pids.collect())
}

fn wait_until_gone(pid: impl std::fmt::Display) {
    eventually("the process has exited", || {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.map_or(true, |stat| stat.contains(") Z ")).then_some(())
    });
}

#[test]
fn dev_cluster_is_found_survives_kills_and_keeps_its_state() {
    let env = machine();
    let (mut dev, nodes) = start(&env);
    assert!(run(&env, "dev").exits_with(1).err.contains("already running"));
    assert_eq!(run(&env, "exec worker-1 -- ./greet task").exits_with(0).out, "hello task\n");
    assert!(run(&env, "batch run -- ./greet ::: item").err.contains("--upload"));
    run(&env, "batch run --name kept --upload greet -- ./greet ::: item").exits_with(0);

    fs::create_dir_all(env.path("settings/phalanx/logins")).unwrap();
    fs::write(env.path("settings/phalanx/logins/production"), "").unwrap();
    let ambiguous = run(&env, "batch rm kept").exits_with(2);
    assert!(ambiguous.err.contains("--cluster local-dev or --cluster production"), "{ambiguous:?}");
    fs::remove_file(env.path("settings/phalanx/logins/production")).unwrap();

    dev.signal(Signal::KILL);
    nodes.iter().for_each(|pid| wait_until_gone(pid.as_raw_nonzero()));
    let (mut dev, nodes) = start(&env);
    kill_process(nodes[0], Signal::KILL).unwrap();
    let mut errors = dev.child().take_stderr().lines().map(Result::unwrap);
    assert!(errors.any(|line| line.starts_with("control-1 has exited")));
    dev.signal(Signal::USR1);
    run(&env, "status --wait 60s").exits_with(0);
    assert_eq!(run(&env, "batch logs kept").exits_with(0).out, "hello item\n");
    let elsewhere = env.path("elsewhere");
    let elsewhere = ("XDG_RUNTIME_DIR", elsewhere.to_str().unwrap());
    assert!(env.run_with(elsewhere, &["dev", "--fresh"]).exits_with(1).err.contains("already running"));
    env.run_with(elsewhere, &["dev", "--stop"]).exits_with(0);
    dev.wait().exits_with(0);
    run(&env, "status").exits_with(4);
    assert!(run(&env, "dev --fresh --data-dir .").exits_with(1).err.contains("not empty"));
}

/// The manual gives this socket's path to Rust programs.
#[tokio::test]
async fn rust_program_runs_commands_on_the_hosts_of_a_dev_cluster() {
    let env = machine();
    let mut dev = env.start(&["dev", "--ssh", ":", "--workers", "0", "--data-dir", "data"], Stdio::null());
    let socket = env.path("run/phalanx-dev/cluster.sock");
    eventually("the cluster is ready", || socket.exists().then_some(()));
    let batches = Client::connect_socket(socket).await.unwrap().batches();
    fs::create_dir(env.path("inputs")).unwrap();
    fs::write(env.path("inputs/a"), "text").unwrap();
    let copy = CommandBatchBuilder::new(["cp", "{in}", "{out}"]).each(env.path("inputs"));
    let batch = copy.submit(&batches).await.unwrap();
    assert_eq!(batch.save_files(env.path("copies")).await, Ok(BatchState::Succeeded));
    assert_eq!(fs::read_to_string(env.path("copies/a")).unwrap(), "text");
    dev.signal(Signal::TERM);
    dev.wait().exits_with(0);
}

#[test]
fn local_batch_runs_in_the_current_directory_and_leaves_nothing() {
    let env = machine();
    let done = run(&env, "batch run --local --keep-order -- ./greet ::: a b").exits_with(0);
    assert_eq!((done.out.as_str(), done.err.lines().count()), ("hello a\nhello b\n", 1), "{done:?}");
    let failed = run(&env, "batch run --local -- false ::: a").exits_with(1);
    assert!(!failed.err.contains("`phalanx"), "{failed:?}");
    assert!(run(&env, "batch run --local -- greet ::: a").err.contains("write ./greet"));
    for flag in ["--detach", "--open", "--cluster media"] {
        run(&env, &format!("batch run --local {flag} -- true ::: a")).exits_with(2);
    }

    let script = "echo $$ > pid; exec sleep 600";
    let mut running =
        env.start(&["batch", "run", "--local", "--", "sh", "-c", script, ":::", "a"], Stdio::null());
    let pid = eventually("the item runs", || {
        fs::read_to_string(env.path("pid")).ok().filter(|pid| pid.ends_with('\n'))
    });
    running.signal(Signal::TERM);
    let interrupted = running.wait().exits_with(143);
    assert!(!interrupted.err.contains("`phalanx"), "{interrupted:?}");
    wait_until_gone(pid.trim());
    assert_eq!(fs::read_dir(env.path("tmp")).unwrap().count(), 0);
}

#[test]
fn commands_fall_back_from_a_local_worker_to_the_login() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &control.listen()];
    let worker = env.agent("worker-1", &role);
    worker.wait_until_ready();
    fs::create_dir_all(env.path("run/phalanx")).unwrap();
    symlink(env.path("worker-1.sock"), env.path("run/phalanx/media.sock")).unwrap();
    assert!(run(&env, "job ls").err.contains("is a worker"));

    control.cli(&["invite", "operator", "ada", "--role", "admin", "--out", "invitation"]).exits_with(0);
    run(&env, "login invitation").exits_with(0);
    assert!(run(&env, "job ls").exits_with(0).err.contains("using your login"));
    assert_eq!(run(&env, "status -o json").json()["node"], "worker-1");

    // An unrelated cluster has the same name.
    let other = env.agent("control-2", &["--secret-file", "other"]);
    other.wait_until_ready();
    other.cli(&["invite", "operator", "bob", "--role", "admin", "--out", "second"]).exits_with(0);
    assert!(run(&env, "login second").exits_with(2).err.contains("--as NAME"));
    run(&env, "login second --as work").exits_with(0);
    assert!(run(&env, "whoami").exits_with(0).out.starts_with("ada "));
    assert!(run(&env, "whoami --cluster work").exits_with(0).out.starts_with("bob "));
    let logins = env.path("settings/phalanx/logins");
    fs::rename(logins.join("work"), logins.join("media")).unwrap();
    assert!(run(&env, "job ls").exits_with(2).err.contains("may be for another cluster"));

    run(&env, "leave").exits_with(0);
    control.cli(&["status", "--ready"]).exits_with(0);
}
