//! Tests that after a complete run, no secret appears in a log, in any other file, or in the process list.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// A secret value that is passed to a program in an environment variable.
const VARIABLE: &str = "hush-4711";

/// The files that may contain secrets: those given to users, and the private stores of nodes and operators.
const SECRET_FILES: [&str; 7] =
    ["secret", "other", "worker", "invitation", "login", "settings/phalanx/logins", "node.redb"];

/// Collects all files under a directory, except those in `SECRET_FILES`.
fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if SECRET_FILES.iter().any(|allowed| path.ends_with(allowed)) {
            continue;
        }
        if path.is_dir() { files(&path, found) } else { found.push(path) }
    }
}

/// Returns the command lines of all processes that this user can see.
fn command_lines() -> Vec<Vec<u8>> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|process| fs::read(process.path().join("cmdline")).ok()).collect()
}

fn has(bytes: &[u8], secret: &str) -> bool {
    bytes.windows(secret.len()).any(|window| window == secret.as_bytes())
}

#[test]
fn secrets_do_not_leak_into_logs_files_or_the_process_list() {
    let env = TestEnv::with_debug_logs();
    let cluster = Cluster::start(&env);
    let cli = |arguments: &[&str]| cluster.cli(arguments).exits_with(0).out.trim().to_owned();
    let read = |file: &str| fs::read_to_string(env.path(file)).unwrap().trim().to_owned();
    cli(&["invite", "worker", "camera-7", "--out", "invitation"]);
    let role = ["--role", "worker", "--invitation-file", "invitation"];
    let camera = env.agent("camera-7", &role);
    camera.wait_until_ready();
    cli(&["invite", "operator", "night", "--may", "admin", "--out", "login"]);
    env.run(&["login", "login"]).exits_with(0);
    let mut secrets = BTreeMap::from([
        ("the secret", read("secret")),
        ("the workers' credential", read("worker")),
        ("an invitation", read("invitation")),
        ("a login", read("settings/phalanx/logins/media")),
        ("a token", cli(&["token", "create", "board", "--may", "read"])),
        ("the password of an MQTT client", cli(&["mqtt", "password", "lamp-7"])),
        ("a program's environment variable", VARIABLE.to_owned()),
    ]);
    // Search for each key without its prefix, since it could leak in that form.
    for text in secrets.values_mut() {
        *text = text.rsplit('-').next().unwrap().to_owned();
    }
    secrets.insert("a program's environment variable", VARIABLE.to_owned());
    let variable = format!("TOKEN={VARIABLE}");
    let run =
        env.run(&via_control(&["task", "run", "worker-1", "--env", &variable], &["sh", "-c", "sleep 60"]));
    run.exits_with(0);
    // A wrong secret is logged as a failure, and must not leak either.
    let wrong = ["status", "--address", &cluster.listen, "--cluster", "media"];
    let refused = env.run_with(("PHALANX_SECRET", &read("other")), &wrong);
    assert!(refused.err.contains("the secret is wrong"), "{refused:?}");
    cli(&["revoke", "night"]);
    eventually("the audit log has the last operation", || {
        cluster.cli(&["audit", "-o", "json"]).out.contains("revoke").then_some(())
    });

    let (mut all, mut leaks) = (Vec::new(), Vec::new());
    files(&env.path(""), &mut all);
    assert!(all.iter().any(|path| path.ends_with("control-1.log")), "{all:?}");
    for (what, secret) in &secrets {
        assert!(secret.len() >= 8, "{what}: {secret}");
        let in_file = |path: &&PathBuf| fs::read(path).is_ok_and(|bytes| has(&bytes, secret));
        leaks.extend(all.iter().filter(in_file).map(|path| format!("{what}: {}", path.display())));
        let lines = command_lines().into_iter().filter(|line| has(line, secret));
        leaks.extend(lines.map(|line| format!("{what}: {}", String::from_utf8_lossy(&line))));
    }
    assert_eq!(leaks, Vec::<String>::new());
}
