//! Follows the service tutorial with a real HAProxy, and times the withdrawal of a killed worker's endpoints.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use test_kit::{TestDirectory, TimedCommand, free_port, within};
use tokio::time::Instant;

use crate::manual::{Shell, mismatch, recorded};
use crate::page::{Block, Step, When, blocks, project};

/// How long the endpoints of a worker may be listed after it was declared dead.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(5);

/// Saves each code block whose first line is a comment with a file name.
fn save_files(dir: &Path, page: &str) {
    for block in page.split("```").skip(1).step_by(2) {
        let (_, text) = block.split_once('\n').unwrap();
        if let Some(name) = text.lines().next().unwrap().strip_prefix("# ") {
            fs::write(dir.join(name), text).unwrap();
        }
    }
}

fn query(dir: &Path, arguments: &[&str]) -> Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_phalanx"));
    command.env_clear().args(arguments).args(["-o", "json", "--socket"]).arg(dir.join("control.sock"));
    let output = command.timed_output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn check_withdrawal(dir: &Path, worker: &str) {
    let timeout = Duration::from_secs(60);
    within(timeout, "the worker is declared dead", || {
        let nodes = query(dir, &["node", "ls"]);
        let is_ready = |node: &Value| node["node"] == worker && node["worker"]["status"] == "ready";
        (!nodes["nodes"].as_array().unwrap().iter().any(is_ready)).then_some(())
    });
    let declared = Instant::now();
    within(timeout, "its endpoints are withdrawn", || {
        // Taken before the query, so that a slow machine cannot fail the test by delaying the answer.
        let delay = Instant::now() - declared;
        let service = query(dir, &["service", "show", "shop/web"]);
        let is_listed = service["endpoints"].as_array().unwrap().iter().any(|one| one["worker"] == worker);
        assert!(!is_listed || delay < WITHDRAWAL_MAX, "after {delay:?}: {service:#}");
        (!is_listed).then_some(())
    });
}

#[test]
#[ignore = "needs: haproxy"]
fn no_request_is_lost_and_a_dead_worker_is_withdrawn() {
    let dir = TestDirectory::new();
    let name = "docs/tutorials/service.md";
    let (dir, page) = (dir.path(), fs::read_to_string(project().join(name)).unwrap());
    let page =
        page.replace(":8600", &format!(":{}", free_port())).replace(":8080", &format!(":{}", free_port()));
    save_files(dir, &page);
    let steps = blocks(name, &page).into_iter().flat_map(|block| match block {
        Block::Commands { when: When::On(_), steps } => steps,
        _ => Vec::new(),
    });
    let steps: Vec<Step> = steps.collect();
    let kill = steps.iter().position(|step| step.command == "kill -KILL $worker_1").unwrap();
    let mut script: Vec<String> =
        steps.iter().enumerate().map(|(number, step)| recorded(number, step)).collect();
    script.insert(kill + 1, "until [ -e checked ]; do sleep 0.1; done\n".to_owned());
    let _shell = Shell::start(dir, &format!("PATH=$PATH:/usr/sbin\n{}", script.concat()));
    for (number, step) in steps.iter().enumerate() {
        if let Some(wrong) = mismatch(dir, number, step, "") {
            let logs = ["control", "worker-1", "worker-2", "haproxy"];
            let logs = logs.map(|log| fs::read_to_string(dir.join(format!("{log}.log"))).unwrap_or_default());
            panic!("{wrong}\n{}", logs.join("\n"));
        }
        if number == kill {
            check_withdrawal(dir, "worker-1");
            fs::write(dir.join("checked"), "").unwrap();
        }
    }
}
