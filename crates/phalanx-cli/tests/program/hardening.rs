//! Tests that an agent's files and memory are private, and that callers and programs cannot gain privileges.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit, umask};

use crate::agents::{CommandOutput, TestEnv};
use crate::workers::{Cluster, start_worker, via_control};

/// Returns the paths under a directory that grant any permission to the group or to others.
fn open_to_others(dir: &Path) -> Vec<String> {
    let mut open = Vec::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            open.push(format!("{} {mode:o}", entry.path().display()));
        }
        if entry.file_type().unwrap().is_dir() {
            open.extend(open_to_others(&entry.path()));
        }
    }
    open
}

#[test]
fn agent_files_are_private_and_core_dumps_are_disabled() {
    // The umask and the limit apply to the whole process.
    if test_kit::rerun_in_own_process() {
        return;
    }

    umask(Mode::empty());
    let cores = getrlimit(Resource::Core);
    setrlimit(Resource::Core, Rlimit { current: cores.maximum, ..cores }).unwrap();
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    env.run(&via_control(&["exec", "worker-1"], &["sh", "-c", "echo secret"])).exits_with(0);
    let mode = |path: &str| fs::metadata(env.path(path)).unwrap().permissions().mode() & 0o777;
    let store = env.path("worker-1.data/node.redb");
    let dirs = ["worker-1.data", "control-1.data"].map(|dir| env.path(dir));
    for dir in &dirs {
        assert_eq!(open_to_others(dir), Vec::<String>::new());
    }
    assert_eq!((mode("worker-1.data"), mode("worker-1.sock")), (0o700, 0o600));

    // Simulate a world-readable store from an older version, in a directory that was deliberately opened to
    // the group.
    cluster.worker.signal(Signal::ABORT);
    assert!(!cluster.worker.wait().core_dumped(), "the agent must not dump core");
    fs::set_permissions(&store, fs::Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(&dirs[0], fs::Permissions::from_mode(0o750)).unwrap();
    cluster.worker = start_worker(&env, "worker-1", &cluster.listen);
    assert_eq!((mode("worker-1.data"), mode("worker-1.data/node.redb")), (0o750, 0o600));
}

fn exec_with_env(env: &TestEnv, worker: &str, variable: &str, program: &[&str]) -> CommandOutput {
    env.run(&via_control(&["exec", worker, "--env", variable], program))
}

#[test]
fn code_injection_and_privilege_gain_follow_the_configuration() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let status = &["cat", "/proc/self/status"];
    let gains = |output: &CommandOutput| {
        let line = output.out.lines().find_map(|line| line.strip_prefix("NoNewPrivs:"));
        line.map(str::trim) == Some("0")
    };
    let refused = exec_with_env(&env, "worker-1", "LD_PRELOAD=/nowhere.so", status).exits_with(255);
    assert!(refused.err.contains("environment-allowed"), "{refused:?}");
    let as_before = exec_with_env(&env, "worker-1", "LD_LIBRARY_PATH=/nowhere", status).exits_with(0);
    assert_eq!(
        gains(&as_before),
        gains(&CommandOutput { out: fs::read_to_string(status[1]).unwrap(), ..as_before })
    );

    let allowed = fs::read_to_string(env.path("worker.toml")).unwrap()
        + "no-new-privileges = true\nenvironment-allowed = [\"LD_PRELOAD\"]\n";
    fs::write(env.path("worker.toml"), &allowed).unwrap();
    let _hardened = start_worker(&env, "worker-2", &cluster.listen);
    // The dynamic loader warns about the missing library and continues.
    let output = exec_with_env(&env, "worker-2", "LD_PRELOAD=/nowhere.so", status).exits_with(0);
    assert!(output.err.contains("/nowhere.so") && !gains(&output), "{output:?}");

    for (correct, misspelled) in [("LD_PRELOAD", "ld_preload"), ("no-new-privileges", "no-new-privilege")] {
        fs::write(env.path("wrong.toml"), allowed.replace(correct, misspelled)).unwrap();
        let errors = env.run(&["config", "check", "--config", "wrong.toml"]).exits_with(2).err;
        assert!(errors.contains("did you mean") && errors.contains(correct), "{errors}");
    }
    let secret =
        ["config", "check", "--config", "worker.toml", "--role", "control", "--secret-file", "secret"];
    let errors = env.run(&[&secret[..], &["--data-dir", "data"]].concat()).exits_with(0).err;
    assert!(errors.contains("drivers.process.user"), "{errors}");
}
