//! Tests that a running cluster rotates its secret without a restart or a failed call.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{ScopedJoinHandle, scope};

use test_kit::TimedReader;

use crate::agents::{Agent, Running, TestEnv, eventually};

const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
const WORKERS: [&str; 2] = ["worker-1", "worker-2"];

/// The workers' configuration. `PLACE` stands for the test's directory.
const WORKER: &str = r#"
cluster = "media"
role = "worker"

[drivers.kv]
enabled = true

[drivers.process]
programs = ["cat"]
roots = ["PLACE/work"]
"#;

/// Atomically replaces a file with one that has this text and mode 0600.
fn put(env: &TestEnv, name: &str, text: &str) {
    let temporary = env.path("beside");
    fs::write(&temporary, text).unwrap();
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600)).unwrap();
    fs::rename(&temporary, env.path(name)).unwrap();
}

/// Replaces a file as Kubernetes updates a mounted secret: by pointing a symbolic link into a new directory.
fn mount(env: &TestEnv, name: &str, text: &str, version: &str) {
    let dir = format!("{name}.{version}");
    fs::create_dir(env.path(&dir)).unwrap();
    put(env, &format!("{dir}/text"), text);
    let temporary = env.path("beside");
    symlink(Path::new(&dir).join("text"), &temporary).unwrap();
    fs::rename(&temporary, env.path(name)).unwrap();
}

/// Writes a control node's secret file. `control-1` gets a plain file. `control-2` gets one with a byte order
/// mark, CRLF line endings and quotes. Any other node gets the file as a mounted secret.
fn install_secret(env: &TestEnv, node: &str, text: &str, version: &str) {
    let name = format!("{node}.secret");
    match node {
        "control-1" => put(env, &name, text),
        "control-2" => put(
            env,
            &name,
            &format!("\u{feff}\r\n  \"{}\"\r\n\r\n", text.trim().replace('\n', "\" \r\n\r\n'")),
        ),
        _ => mount(env, &name, text, version),
    }
}

fn secret(env: &TestEnv, arguments: &[&str]) -> String {
    env.run(&[&["secret"], arguments].concat()).exits_with(0).out
}

fn notice(agent: &Agent, kind: &str) -> Option<String> {
    let status = agent.status();
    let notice = status["notices"].as_array()?.iter().find(|notice| notice["notice"] == kind)?;
    Some(notice["text"].as_str()?.to_owned())
}

/// A `cat` process on `worker-1`, whose input and output pass through `control-3`, whether or not that node
/// owns the worker.
struct Program {
    _command: Running,
    input: ChildStdin,
    output: BufReader<TimedReader<ChildStdout>>,
}

impl Program {
    fn start(env: &TestEnv) -> Self {
        let command = ["exec", "worker-1", "--socket", "control-3.sock", "--", "cat"];
        let mut command = env.start(&command, Stdio::piped());
        let input = command.child().stdin.take().unwrap();
        let output = command.child().take_stdout();
        Self { _command: command, input, output }
    }

    fn assert_echo(&mut self, line: &str) {
        self.input.write_all(line.as_bytes()).unwrap();
        let mut echoed = String::new();
        self.output.read_line(&mut echoed).unwrap();
        assert_eq!(echoed, line);
    }
}

/// Threads that keep writing to each worker through each control node until they are stopped.
struct Calls<'s> {
    stop: &'s AtomicBool,
    completed: Vec<&'s AtomicUsize>,
    threads: Vec<ScopedJoinHandle<'s, ()>>,
}

impl Calls<'_> {
    /// Waits until every thread has completed calls that it began after this point. Panics if a call has
    /// failed.
    fn wait_for_progress(&self) {
        let before: Vec<usize> = self.completed.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        eventually("all callers make progress", || {
            assert!(!self.threads.iter().any(ScopedJoinHandle::is_finished), "a call has failed");
            let mut counts = self.completed.iter().zip(&before);
            counts.all(|(count, before)| count.load(Ordering::Relaxed) >= before + 3).then_some(())
        });
    }
}

impl Drop for Calls<'_> {
    /// Stops the threads. Otherwise, a panic in the test would wait for them forever.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Follows the steps that `phalanx secret rotate` prints, one node at a time.
fn rotate(env: &TestEnv, controls: &[Agent], workers: &[Agent], calls: &Calls<'_>) {
    assert!(secret(env, &["rotate", "secret"]).contains("phalanx secret retire secret"));
    let both = fs::read_to_string(env.path("secret")).unwrap();
    assert_eq!(both.lines().count(), 2);
    for (agent, node) in controls.iter().zip(CONTROLS) {
        install_secret(env, node, &both, "both");
        eventually("the node accepts both secrets", || notice(agent, "secret-changes"));
        calls.wait_for_progress();
    }
    for (agent, node) in workers.iter().zip(WORKERS) {
        put(env, &format!("{node}.credential"), &secret(env, &["generate", "--worker", "secret"]));
        agent.wait_until_logged("reloaded the secret file");
        calls.wait_for_progress();
    }
    secret(env, &["retire", "secret"]);
    let new = fs::read_to_string(env.path("secret")).unwrap();
    for (agent, node) in controls.iter().zip(CONTROLS) {
        install_secret(env, node, &new, "new");
        eventually("the node accepts only the new secret", || {
            notice(agent, "secret-changes").is_none().then_some(())
        });
        calls.wait_for_progress();
    }
}

#[test]
#[ignore = "slow: restarts every node of a cluster in real time"]
fn cluster_rotates_its_secret_without_a_failed_call() {
    let env = TestEnv::with_debug_logs();
    fs::create_dir(env.path("work")).unwrap();
    let dir = env.path("");
    let dir = dir.to_str().unwrap().trim_end_matches('/');
    fs::write(env.path("worker.toml"), WORKER.replace("PLACE", dir)).unwrap();
    let old = fs::read_to_string(env.path("secret")).unwrap();
    put(&env, "stolen", &old);
    let registry = format!("phalanx://{};discover=registry", env.path("nodes").display());
    let controls = CONTROLS.map(|node| {
        install_secret(&env, node, &old, "old");
        let file = format!("{node}.secret");
        env.agent(node, &["--expected-controls", "3", "--discover", &registry, "--secret-file", &file])
    });
    let workers = WORKERS.map(|node| {
        let file = format!("{node}.credential");
        put(&env, &file, &fs::read_to_string(env.path("worker")).unwrap());
        let role = ["--role", "worker", "--config", "worker.toml", "--discover", &registry];
        env.agent(node, &[&role[..], &["--worker-credential-file", &file]].concat())
    });
    controls.iter().chain(&workers).for_each(Agent::wait_until_ready);
    let id = controls[0].status()["cluster_id"].clone();

    let (stop, counts) = (AtomicBool::new(false), [(); 6].map(|()| AtomicUsize::new(0)));
    scope(|scope| {
        let pairs = controls.iter().flat_map(|control| WORKERS.map(|worker| (control, worker)));
        let threads = pairs.zip(&counts).map(|((control, worker), count)| {
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    control.cli(&["kv", "put", worker, "key", "value"]).exits_with(0);
                    count.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        let calls = Calls { stop: &stop, completed: counts.iter().collect(), threads: threads.collect() };
        calls.wait_for_progress();
        let mut program = Program::start(&env);
        program.assert_echo("before\n");
        rotate(&env, &controls, &workers, &calls);
        workers
            .iter()
            .for_each(|worker| worker.wait_until_logged("is retired: reconnect with the current one"));
        calls.wait_for_progress();
        program.assert_echo("after\n");
    });
    assert!(controls.iter().all(|control| control.status()["cluster_id"] == id));
    let listen = controls[2].listen();
    let status =
        |file: &str| env.run(&["status", "--cluster", "media", "--address", &listen, "--secret-file", file]);
    status("secret").exits_with(0);
    let refused = status("stolen");
    assert!(refused.code != 0 && refused.err.contains("the secret is wrong"), "{refused:?}");
    let thief = env.agent("thief", &["--discover", &listen, "--secret-file", "stolen"]);
    thief.wait_until_logged("the secret is wrong");
    assert_eq!(controls[2].status()["members"].as_array().unwrap().len(), 3);
}

#[test]
fn invalid_secret_file_leaves_the_current_secrets_in_place() {
    let env = TestEnv::with_debug_logs();
    let (old, other) = (env.path("secret"), env.path("other"));
    let [old, other] = [old, other].map(|path| fs::read_to_string(path).unwrap());
    let agent = env.agent("control-1", &[]);
    agent.wait_until_ready();
    let status =
        || env.run(&["status", "--cluster", "media", "--address", &agent.listen(), "--secret-file", "kept"]);
    put(&env, "kept", &old);
    for (text, error) in [
        (format!("{other}{}", old.trim_end().strip_suffix(|_| true).unwrap()), "line 2: "),
        (other.clone(), "secrets of another cluster"),
    ] {
        put(&env, "secret", &text);
        eventually("the failure is reported", || {
            notice(&agent, "secrets-unread").filter(|text| text.contains(error))
        });
        agent.wait_until_logged("so the node keeps its current secrets");
        assert!(!agent.log().contains(text.lines().next().unwrap()), "the log must not contain a secret");
        status().exits_with(0);
    }
    put(&env, "secret", &format!("{other}{old}"));
    eventually("both secrets are loaded", || notice(&agent, "secret-changes"));
    assert_eq!(notice(&agent, "secrets-unread"), None);
    status().exits_with(0);
}

/// The agent must load a repaired secret file even if the repair changes neither its size, its modification
/// time nor its inode, as with `chown`.
#[test]
fn a_file_that_could_not_be_read_is_retried() {
    let env = TestEnv::new();
    let both = ["other", "secret"].map(|name| fs::read_to_string(env.path(name)).unwrap()).concat();
    let agent = env.agent("control-1", &[]);
    agent.wait_until_ready();
    let overwrite = |text: &str| {
        let mut file = fs::OpenOptions::new().write(true).open(env.path("secret")).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    overwrite(&"?".repeat(both.len()));
    eventually("the failure is reported", || notice(&agent, "secrets-unread"));
    overwrite(&both);
    eventually("both secrets are loaded", || notice(&agent, "secret-changes"));
    assert_eq!(notice(&agent, "secrets-unread"), None);
}

#[test]
fn rotate_and_retire_update_the_secret_file_in_place() {
    let env = TestEnv::new();
    let before = fs::metadata(env.path("secret")).unwrap();
    symlink("secret", env.path("link")).unwrap();
    let first = secret(&env, &["generate", "--worker", "secret"]);
    let refused = env.run(&["secret", "retire", "secret"]).exits_with(2);
    assert!(refused.err.contains("no older secret"), "{refused:?}");
    secret(&env, &["rotate", "link"]);
    let refused = env.run(&["secret", "rotate", "secret"]).exits_with(2);
    assert!(refused.err.contains("phalanx secret retire secret"), "{refused:?}");
    let workers = secret(&env, &["generate", "--worker", "secret"]);
    assert_eq!(workers.lines().nth(1), first.lines().next());
    secret(&env, &["retire", "secret"]);
    let after = fs::metadata(env.path("secret")).unwrap();
    assert_eq!((after.mode(), after.uid()), (before.mode(), before.uid()));
    assert_eq!(after.mode() & 0o777, 0o600);
    assert!(env.path("link").is_symlink());
    let text = fs::read_to_string(env.path("secret")).unwrap();
    assert!(
        text.lines().nth(1).unwrap().starts_with("phalanx-cluster-"),
        "the file must keep the cluster's ID"
    );
    let leftovers = fs::read_dir(env.path("")).unwrap().flatten();
    assert!(!leftovers.into_iter().any(|entry| entry.file_name().to_string_lossy().starts_with(".secret")));
}
