//! The configuration of a mixed-version cluster, and access to it through the CLI, as an operator has.

use std::path::Path;

use serde_json::Value;
use test_kit::{CommandOutput, Launcher};

use super::node::{Node, eventually};

pub(super) const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
pub(super) const WORKERS: [&str; 2] = ["worker-1", "worker-2"];

/// A control node that is configured, but is not part of the cluster.
pub(super) const SPARE_CONTROL: &str = "control-4";

/// The `phalanx` executables of the earlier and the current version, which run in the same directory.
#[derive(Debug)]
pub(super) struct Programs {
    pub(super) old: Launcher,
    pub(super) new: Launcher,
}

impl Programs {
    pub(super) fn new(old: &Path, new: &Path) -> Self {
        let directory = std::env::temp_dir().join(format!("phalanx-compat-{}", std::process::id()));
        let launcher = |program| Launcher::new(program, &directory).with_private_home();
        Self { old: launcher(old), new: launcher(new) }
    }

    pub(super) fn get(&self, is_new: bool) -> &Launcher {
        if is_new { &self.new } else { &self.old }
    }

    pub(super) fn old_has_command(&self, command: &str) -> bool {
        // The cluster's directory exists only while a cluster runs.
        let help = CommandOutput::of(self.old.command(&[command, "--help"]).current_dir("."));
        help.is_ok_and(|help| help.code == 0)
    }
}

/// Runs `test` on a new cluster, none of whose nodes has started.
pub(super) fn with_cluster(
    programs: &Programs,
    test: impl FnOnce(&Cluster<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let directory = &programs.old.directory;
    let outcome = prepare(programs).and_then(|()| test(&Cluster { programs }));
    match &outcome {
        // Keep the directory after a failure, for debugging.
        Ok(()) => drop(std::fs::remove_dir_all(directory)),
        Err(_) => eprintln!("the logs of all nodes are in {}", directory.display()),
    }
    outcome
}

/// Creates the cluster's directory, with the secrets, configuration files and inputs.
fn prepare(programs: &Programs) -> Result<(), String> {
    let root = programs.old.directory.display();
    for name in ["work", "box", "nodes", "pages"] {
        std::fs::create_dir_all(programs.old.path(name))
            .map_err(|error| format!("cannot create {root}/{name}: {error}"))?;
    }
    let launcher = programs.old.clone().with_secrets()?;
    let common = |name: &str| {
        format!(
            "cluster = \"compat\"\nlisten = \"127.0.0.1:0\"\ndata-dir = \"{root}/{name}\"\n\
             discover = [\"phalanx://{root}/nodes;discover=registry\"]\n"
        )
    };
    for name in CONTROLS.into_iter().chain([SPARE_CONTROL]) {
        launcher.write(&format!("{name}.toml"), &(common(name) + "secret-file = \"secret\"\n"))?;
    }
    for name in WORKERS {
        // Only batches select a worker by its label, and 0.1.0 refuses a label of this form.
        let labels = match programs.old_has_command("batch") {
            true => format!("labels = \"host={name}\"\n"),
            false => String::new(),
        };
        let drivers = format!(
            "role = \"worker\"\nworker-credential-file = \"worker\"\n{labels}\
             [drivers.kv]\nenabled = true\n\
             [drivers.process]\nprograms = [\"sh\", \"sleep\"]\nroots = [\"{root}/work\"]\n\
             [drivers.files]\nread-write = [\"box={root}/box\"]\n"
        );
        let data = format!("[drivers.data]\nfolder = \"{root}/{name}-objects\"\nbytes-max = \"100MiB\"\n");
        let data = if programs.old_has_command("data") { data.as_str() } else { "" };
        launcher.write(&format!("{name}.toml"), &(common(name) + &drivers + data))?;
    }
    launcher.write("pages/first", "a page\n")?;
    launcher.write("page", "a page\n")
}

/// Returns the first control node of each version that is running, the earlier version first.
pub(super) fn control_of_each_version(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    let first = |is_new| nodes.iter().find(|node| node.is_new == is_new && CONTROLS.contains(&node.name));
    [first(false), first(true)].into_iter().flatten()
}

pub(super) struct Cluster<'a> {
    pub(super) programs: &'a Programs,
}

impl Cluster<'_> {
    pub(super) fn start(&self, name: &'static str, is_new: bool) -> Result<Node, String> {
        Ok(Node { name, is_new, agent: self.programs.get(is_new).configured_agent(name)? })
    }

    /// Retries a CLI command until it succeeds.
    pub(super) fn run_ok(
        &self,
        program: &Launcher,
        node: &str,
        arguments: &[&str],
    ) -> Result<CommandOutput, String> {
        eventually(&format!("{node}: {}", arguments.join(" ")), || program.cli(node, arguments).with_code(0))
    }

    pub(super) fn wait_until_ready(&self, nodes: &[Node]) -> Result<(), String> {
        nodes.iter().try_for_each(|node| {
            self.run_ok(self.programs.get(node.is_new), node.name, &["status", "--wait", "10s"]).map(drop)
        })
    }

    /// Retries a CLI command until its JSON output satisfies `matches`.
    pub(super) fn expect_json(
        &self,
        program: &Launcher,
        control: &str,
        arguments: &[&str],
        what: &str,
        matches: impl Fn(&Value) -> bool,
    ) -> Result<(), String> {
        eventually(&format!("{what} on {control}"), || {
            let output = program.cli(control, arguments);
            let matches = output.try_json().is_ok_and(|answer| matches(&answer));
            if matches { Ok(()) } else { Err(output.to_string()) }
        })
    }
}
