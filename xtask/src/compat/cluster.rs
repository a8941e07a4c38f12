//! The configuration of a mixed-version cluster, and access to it through the CLI, as an operator has.

use std::path::Path;

use serde_json::Value;

use super::Programs;
use super::node::{ClusterDir, CommandOutput, Node, eventually};

pub(super) const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
pub(super) const WORKERS: [&str; 2] = ["worker-1", "worker-2"];

/// A control node that is configured, but is not part of the cluster.
pub(super) const SPARE_CONTROL: &str = "control-4";

/// Runs `test` on a new cluster, none of whose nodes has started.
pub(super) fn with_cluster(
    programs: &Programs,
    test: impl FnOnce(&Cluster<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let directory = ClusterDir(std::env::temp_dir().join(format!("phalanx-compat-{}", std::process::id())));
    let outcome =
        prepare(programs, &directory).and_then(|()| test(&Cluster { directory: &directory, programs }));
    match &outcome {
        // Keep the directory after a failure, for debugging.
        Ok(()) => drop(std::fs::remove_dir_all(&directory.0)),
        Err(_) => eprintln!("the logs of all nodes are in {}", directory.0.display()),
    }
    outcome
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
    for name in CONTROLS.into_iter().chain([SPARE_CONTROL]) {
        directory.write(&format!("{name}.toml"), &(common(name) + "secret-file = \"secret\"\n"))?;
    }
    for name in WORKERS {
        let drivers = format!(
            "role = \"worker\"\nworker-credential-file = \"credential\"\n[drivers.kv]\nenabled = true\n\
             [drivers.process]\nprograms = [\"sh\", \"sleep\"]\nroots = [\"{root}/work\"]\n\
             [drivers.files]\nread-write = [\"box={root}/box\"]\n"
        );
        let data = format!("[drivers.data]\nfolder = \"{root}/{name}-objects\"\nbytes-max = \"100MiB\"\n");
        let data = if programs.old_has_command("data") { data.as_str() } else { "" };
        directory.write(&format!("{name}.toml"), &(common(name) + &drivers + data))?;
    }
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

/// Returns the first control node of each version that is running, the earlier version first.
pub(super) fn control_of_each_version(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    let first = |is_new| nodes.iter().find(|node| node.is_new == is_new && CONTROLS.contains(&node.name));
    [first(false), first(true)].into_iter().flatten()
}

pub(super) struct Cluster<'a> {
    pub(super) directory: &'a ClusterDir,
    pub(super) programs: &'a Programs,
}

impl Cluster<'_> {
    pub(super) fn start(&self, name: &'static str, is_new: bool) -> Result<Node, String> {
        Node::start(self.directory, self.programs.get(is_new), name, is_new)
    }

    /// Runs a CLI command of either version against `node`.
    pub(super) fn run(
        &self,
        program: &Path,
        node: &str,
        arguments: &[&str],
    ) -> Result<CommandOutput, String> {
        let socket = format!("{node}.sock");
        let separator = arguments.iter().position(|argument| *argument == "--").unwrap_or(arguments.len());
        let (before, after) = arguments.split_at(separator);
        self.directory.run(program, &[before, &["--socket", &socket], after].concat())
    }

    /// Retries a CLI command until it succeeds.
    pub(super) fn run_ok(
        &self,
        program: &Path,
        node: &str,
        arguments: &[&str],
    ) -> Result<CommandOutput, String> {
        eventually(&format!("{node}: {}", arguments.join(" ")), || {
            self.run(program, node, arguments)?.with_code(0)
        })
    }

    pub(super) fn wait_until_ready(&self, nodes: &[Node]) -> Result<(), String> {
        nodes
            .iter()
            .try_for_each(|node| self.run_ok(&self.programs.new, node.name, &["status", "--ready"]).map(drop))
    }

    /// Retries a CLI command until its JSON output satisfies `matches`.
    pub(super) fn expect_json(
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
