//! The rolling upgrade test. A cluster of the earlier version is upgraded node by node, and is checked after
//! each step.

use std::fmt;
use std::path::Path;

use serde_json::Value;

use super::Programs;
use super::node::{ClusterDir, CommandOutput, Node, eventually};

const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
const WORKERS: [&str; 2] = ["worker-1", "worker-2"];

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
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ControlsFirst => "control nodes first",
            Self::WorkersFirst => "workers first",
        })
    }
}

impl Order {
    fn nodes(self) -> Vec<&'static str> {
        match self {
            Self::ControlsFirst => CONTROLS.into_iter().chain(WORKERS).collect(),
            Self::WorkersFirst => WORKERS.into_iter().chain(CONTROLS).collect(),
        }
    }
}

/// Starts a cluster of the earlier version, and upgrades its nodes in the given order.
pub(super) fn run(programs: &Programs, order: Order) -> Result<(), String> {
    let directory = ClusterDir(std::env::temp_dir().join(format!("phalanx-compat-{}", std::process::id())));
    let outcome = upgrade(programs, order, &directory);
    match &outcome {
        // Keep the directory after a failure, for debugging.
        Ok(()) => drop(std::fs::remove_dir_all(&directory.0)),
        Err(_) => eprintln!("the logs of all nodes are in {}", directory.0.display()),
    }
    outcome
}

fn upgrade(programs: &Programs, order: Order, directory: &ClusterDir) -> Result<(), String> {
    prepare(programs, directory)?;
    let start = |name| Node::start(directory, &programs.old, name, false);
    let mut nodes = order.nodes().into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let cluster = Cluster { directory, programs };
    cluster.wait_until_ready(&nodes)?;
    cluster.run_ok(&programs.old, CONTROLS[0], &["node", "label", WORKERS[0], "gpu=a100"])?;
    cluster.run_ok(&programs.old, CONTROLS[0], &["job", "apply", "web.toml", "--wait=30s"])?;
    cluster.check(&nodes)?;
    for at in 0..nodes.len() {
        let name = nodes[at].name;
        nodes[at].stop()?;
        nodes[at] = Node::start(directory, &programs.new, name, true)?;
        cluster.wait_until_ready(&nodes)?;
        let checks = cluster.check(&nodes)?;
        println!("    upgraded {name}: {checks} checks passed");
    }
    Ok(())
}

/// Creates the cluster's directory, with the secrets, configuration files and inputs.
fn prepare(programs: &Programs, directory: &ClusterDir) -> Result<(), String> {
    let root = directory.0.display();
    for name in ["work", "box", "nodes"] {
        std::fs::create_dir_all(directory.0.join(name))
            .map_err(|error| format!("cannot create {root}/{name}: {error}"))?;
    }
    for (file, arguments) in [
        ("secret", &["secret", "generate"][..]),
        ("credential", &["secret", "generate", "--worker", "secret"]),
    ] {
        directory.write(file, &directory.run(&programs.old, arguments)?.out)?;
        restrict_to_owner(&directory.0.join(file))?;
    }
    let common = |name: &str| {
        format!(
            "cluster = \"compat\"\nnode = \"{name}\"\nlisten = \"127.0.0.1:0\"\ndata-dir = \"{root}/{name}\"\n\
             socket = \"{root}/{name}.sock\"\ndiscover = [\"phalanx://{root}/nodes;discover=registry\"]\n"
        )
    };
    for name in CONTROLS {
        directory.write(&format!("{name}.toml"), &(common(name) + "secret-file = \"secret\"\n"))?;
    }
    for name in WORKERS {
        let drivers = format!(
            "role = \"worker\"\nworker-credential-file = \"credential\"\n[drivers.kv]\nenabled = true\n\
             [drivers.process]\nprograms = [\"sh\", \"sleep\"]\nroots = [\"{root}/work\"]\n\
             [drivers.files]\nread-write = [\"box={root}/box\"]\n"
        );
        directory.write(&format!("{name}.toml"), &(common(name) + &drivers))?;
    }
    directory.write("web.toml", JOB)?;
    directory.write("page", "a page\n")
}

#[cfg(unix)]
fn restrict_to_owner(path: &Path) -> Result<(), String> {
    use std::os::unix::fs::PermissionsExt;
    let permissions = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(path, permissions)
        .map_err(|error| format!("cannot set the permissions of {}: {error}", path.display()))
}

#[cfg(not(unix))]
fn restrict_to_owner(_: &Path) -> Result<(), String> {
    Ok(())
}

/// A mixed-version cluster, accessed through the CLI as an operator would.
struct Cluster<'a> {
    directory: &'a ClusterDir,
    programs: &'a Programs,
}

impl Cluster<'_> {
    /// Runs a CLI command of either version against `node`.
    fn run(&self, program: &Path, node: &str, arguments: &[&str]) -> Result<CommandOutput, String> {
        let socket = format!("{node}.sock");
        let separator = arguments.iter().position(|argument| *argument == "--").unwrap_or(arguments.len());
        let (before, after) = arguments.split_at(separator);
        self.directory.run(program, &[before, &["--socket", &socket], after].concat())
    }

    /// Retries a CLI command until it succeeds.
    fn run_ok(&self, program: &Path, node: &str, arguments: &[&str]) -> Result<CommandOutput, String> {
        eventually(&format!("{node}: {}", arguments.join(" ")), || {
            let output = self.run(program, node, arguments)?;
            if output.code == Some(0) { Ok(output) } else { Err(output.to_string()) }
        })
    }

    fn wait_until_ready(&self, nodes: &[Node]) -> Result<(), String> {
        nodes
            .iter()
            .try_for_each(|node| self.run_ok(&self.programs.new, node.name, &["status", "--ready"]).map(drop))
    }

    /// Checks common operator commands with both CLI versions, against a control node of each version.
    /// Returns the number of checks.
    fn check(&self, nodes: &[Node]) -> Result<usize, String> {
        let control = |is_new| {
            nodes
                .iter()
                .find(|node| node.is_new == is_new && CONTROLS.contains(&node.name))
                .map(|node| node.name)
        };
        let mut checks = 0;
        for program in [&self.programs.old, &self.programs.new] {
            for control in [control(false), control(true)].into_iter().flatten() {
                checks += self.check_at(program, control)?;
            }
        }
        Ok(checks)
    }

    fn check_at(&self, program: &Path, control: &str) -> Result<usize, String> {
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
                let output = self.run(program, control, &arguments)?;
                let matches = output.code == Some(3) && output.out == "here\n";
                if matches { Ok(()) } else { Err(output.to_string()) }
            })?;
            self.run_ok(program, control, &["kv", "put", worker, "mode", "night"])?;
            let value = self.run_ok(program, control, &["kv", "get", worker, "mode"])?;
            if value.out != "night" {
                return Err(format!("kv get on {worker} returned the wrong value: {value}"));
            }
            self.run_ok(program, control, &["cp", "page", &format!("{worker}:box/page")])?;
            self.run_ok(program, control, &["cp", &format!("{worker}:box/page"), "back"])?;
            let back = std::fs::read_to_string(self.directory.0.join("back")).unwrap_or_default();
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

    /// Retries a CLI command until its JSON output satisfies `matches`.
    fn expect_json(
        &self,
        program: &Path,
        control: &str,
        arguments: &[&str],
        what: &str,
        matches: impl Fn(&Value) -> bool,
    ) -> Result<(), String> {
        eventually(&format!("{what} on {control}"), || {
            let output = self.run(program, control, arguments)?;
            let matches = output.json().is_some_and(|answer| matches(&answer));
            if matches { Ok(()) } else { Err(output.to_string()) }
        })
    }
}
