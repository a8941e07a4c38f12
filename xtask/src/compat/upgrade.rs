//! The rolling upgrade test. A cluster of the earlier version is upgraded node by node, and is checked after
//! each step.

use std::fmt;

use test_kit::Launcher;

use super::cluster::{CONTROLS, Cluster, WORKERS, control_of_each_version};
use super::node::{Node, eventually};
use crate::nemesis::check_voters;

/// The number of instances of the test job.
const TASKS: usize = 4;

/// The definition of the test job. Its restart policy is `when = "always"`, because the earlier Phalanx
/// version treats a stopped task as completed.
const JOB: &str = r#"
name = "web"
count = 4
restart = { when = "always", pause-initial = "100ms" }

[process]
program = "sleep"
arguments = ["100000"]
"#;

/// Which role is upgraded first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    ControlsFirst,
    WorkersFirst,
    /// All control nodes restart together, and then the workers one by one.
    ControlsAtOnce,
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ControlsFirst => "control nodes first",
            Self::WorkersFirst => "workers first",
            Self::ControlsAtOnce => "all control nodes at once",
        })
    }
}

impl Order {
    fn nodes(self) -> Vec<&'static str> {
        match self {
            Self::ControlsFirst | Self::ControlsAtOnce => CONTROLS.into_iter().chain(WORKERS).collect(),
            Self::WorkersFirst => WORKERS.into_iter().chain(CONTROLS).collect(),
        }
    }
}

/// Starts a cluster of the earlier version, and upgrades its nodes in the given order.
pub(super) fn run(cluster: &Cluster<'_>, order: Order) -> Result<(), String> {
    let start = |name| cluster.start(name, false);
    let mut nodes = order.nodes().into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
    cluster.wait_until_ready(&nodes)?;
    cluster.wait_for_voters()?;
    cluster.programs.old.write("web.toml", JOB)?;
    cluster.run_ok(&cluster.programs.old, CONTROLS[0], &["node", "label", WORKERS[0], "gpu=a100"])?;
    cluster.run_ok(&cluster.programs.old, CONTROLS[0], &["job", "apply", "web.toml", "--wait=30s"])?;
    if cluster.programs.old_has_command("batch") {
        run_batch(&cluster.programs.old, CONTROLS[0], WORKERS[0], &["--name", "early"])?;
        cluster.fill_queue_halfway()?;
    }
    let together = if order == Order::ControlsAtOnce {
        // The current CLI does not support these control nodes.
        CONTROLS.into_iter().try_for_each(|it| cluster.check_at(&cluster.programs.old, it).map(drop))?;
        CONTROLS.len()
    } else {
        cluster.check(&nodes)?;
        1
    };
    for step in std::iter::once(0..together).chain((together..nodes.len()).map(|at| at..at + 1)) {
        let name = order.nodes()[step.clone()].join(", ");
        nodes[step.clone()].iter_mut().try_for_each(Node::stop)?;
        for node in &mut nodes[step] {
            *node = cluster.start(node.name, true)?;
        }
        cluster.wait_until_ready(&nodes)?;
        cluster.wait_for_voters()?;
        let checks = cluster.check(&nodes)?;
        println!("    upgraded {name}: {checks} checks passed");
    }

    if cluster.programs.old_has_command("batch") {
        cluster.complete_queue()?;
    }
    Ok(())
}

/// Copies the directory `pages` with a batch on `worker`.
fn run_batch(program: &Launcher, control: &str, worker: &str, flags: &[&str]) -> Result<(), String> {
    let run = ["batch", "run", "--each", "pages", "--out", "copies", "--where", &format!("host={worker}")];
    let copy = ["--", "sh", "-c", "cp $0 $1", "{in}", "{out}"];
    check_copies(program, control, &[&run, flags, &copy].concat())
}

/// Runs a command that must save the files of `pages` in `copies`.
fn check_copies(program: &Launcher, control: &str, arguments: &[&str]) -> Result<(), String> {
    let _ = std::fs::remove_dir_all(program.path("copies"));
    let output = program.wrapped(&["timeout", "90"]).cli(control, arguments);
    match std::fs::read_to_string(program.path("copies/first")) {
        Ok(copy) if output.code == 0 && copy == "a page\n" => Ok(()),
        copy => Err(format!("`{}` on {control} saved {copy:?}; {output}", arguments.join(" "))),
    }
}

/// The command that adds the file `lines` to the batch `queue`.
const ADD_LINES: [&str; 9] = ["batch", "add", "queue", "--lines", "lines", "--key", "k", "-o", "json"];

fn lines(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| format!("{number:0100}\n"))).concat()
}

impl Cluster<'_> {
    /// Lets the earlier CLI add some pages of items to a paused queue, until it meets an invalid line.
    fn fill_queue_halfway(&self) -> Result<(), String> {
        let old = &self.programs.old;
        self.run_ok(old, CONTROLS[0], &["batch", "run", "--open", "-d", "--name", "queue", "--", "sleep"])?;
        self.run_ok(old, CONTROLS[0], &["batch", "pause", "queue"])?;

        old.write("lines", &(lines(7_000) + "\0"))?;
        let output = old.cli(CONTROLS[0], &ADD_LINES);
        if output.code == 0 { Err(format!("an invalid line was added: {output}")) } else { Ok(()) }
    }

    /// Checks that the current CLI adds only the missing items for the same key, and the earlier one then adds none.
    fn complete_queue(&self) -> Result<(), String> {
        for (program, expected) in [(&self.programs.new, 1..7_000), (&self.programs.old, 10_000..10_001)] {
            program.write("lines", &lines(10_000))?;
            let added = self.run_ok(program, CONTROLS[0], &ADD_LINES)?.try_json()?;
            if !added["already_added"].as_u64().is_some_and(|count| expected.contains(&count)) {
                return Err(format!("a repeated key has added the wrong items: {added}"));
            }
        }
        Ok(())
    }

    /// Waits until the cluster state tolerates the loss of a control node, if the earlier version has one.
    pub(super) fn wait_for_voters(&self) -> Result<(), String> {
        if !self.programs.old_has_command("state") {
            return Ok(());
        }
        CONTROLS.into_iter().try_for_each(|control| {
            eventually(&format!("{control} reports three voters"), || {
                check_voters(&self.programs.old.cli(control, &["state", "-o", "json"]).try_json()?)
            })
        })
    }

    /// Checks common operator commands with both CLI versions, against a control node of each version.
    /// Returns the number of checks.
    fn check(&self, nodes: &[Node]) -> Result<usize, String> {
        let (mut checks, has_batches) = (0, self.programs.old_has_command("batch"));
        for program in [&self.programs.old, &self.programs.new] {
            for control in control_of_each_version(nodes) {
                checks += self.check_at(program, control.name)?;
                if has_batches {
                    check_copies(program, control.name, &["batch", "get", "early", "copies"])?;
                    WORKERS
                        .into_iter()
                        .try_for_each(|worker| run_batch(program, control.name, worker, &[]))?;
                    checks += 1 + WORKERS.len();
                }
            }
        }
        Ok(checks)
    }

    fn check_at(&self, program: &Launcher, control: &str) -> Result<usize, String> {
        self.expect_json(program, control, &["node", "ls", "-o", "json"], "all nodes are ready", |output| {
            let ready = output["nodes"]
                .as_array()
                .map_or(0, |nodes| nodes.iter().filter(|node| node["worker"]["status"] == "ready").count());
            ready == CONTROLS.len() + WORKERS.len()
        })?;
        self.expect_json(
            program,
            control,
            &["job", "describe", "web", "-o", "json"],
            "all instances of the job are running",
            |job| {
                let instances = job["instances"].as_array();
                instances.map_or(0, |all| all.iter().filter(|one| one["state"] == "running").count()) == TASKS
            },
        )?;
        self.expect_json(
            program,
            control,
            &["node", "describe", WORKERS[0], "-o", "json"],
            "the label is still set",
            |node| node["worker"]["labels"].as_str().is_some_and(|labels| labels.contains("gpu=a100")),
        )?;
        for worker in WORKERS {
            let arguments = ["exec", worker, "-n", "--", "sh", "-c", "echo here; exit 3"];
            eventually(&format!("a program runs on {worker}"), || {
                let output = program.cli(control, &arguments);
                let matches = output.code == 3 && output.out == "here\n";
                if matches { Ok(()) } else { Err(output.to_string()) }
            })?;
            self.run_ok(program, control, &["kv", "put", worker, "mode", "night"])?;
            let value = self.run_ok(program, control, &["kv", "get", worker, "mode"])?;
            if value.out != "night" {
                return Err(format!("kv get on {worker} returned the wrong value: {value}"));
            }
            self.run_ok(program, control, &["cp", "page", &format!("{worker}:box/page")])?;
            self.run_ok(program, control, &["cp", &format!("{worker}:box/page"), "back"])?;
            let back = std::fs::read_to_string(program.path("back")).unwrap_or_default();
            if back != "a page\n" {
                return Err(format!("the file copied back from {worker} has the wrong content: {back:?}"));
            }
            let task = self.run_ok(program, control, &["task", "run", worker, "--", "sleep", "1000"])?;
            let task = task.out.trim();
            self.run_ok(program, control, &["task", "describe", task])?;
            self.run_ok(program, control, &["task", "stop", task])?;
        }
        self.run_ok(program, control, &["publish", "deploy", "version 7"])?;
        self.run_ok(program, control, &["events", "--since", "0"])?;
        Ok(5 + WORKERS.len() * 7)
    }
}
