//! Upgrades a cluster that gossips its records, and checks that all of them move to the cluster state.

use std::collections::BTreeMap;
use std::{fmt, fs, slice};

use serde_json::Value;
use test_kit::{CommandOutput, Launcher};

use super::cluster::{CONTROLS, Cluster, SPARE_CONTROL, WORKERS};
use super::node::{Node, eventually};
use crate::nemesis::check_voters;

/// A service that is scaled with every change, and a job that runs to completion before the upgrade.
const SERVICE: &str = "web";
const FINISHED: &str = "once";

/// The operators, each with the exit code of a command that uses its login.
const OPERATORS: [(&str, i32); 2] = [("admitted", 0), ("revoked", 5)];

/// How the control nodes are upgraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    ControlsAtOnce,
    AllAtOnce,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ControlsAtOnce => "all control nodes at once",
            Self::AllAtOnce => "all nodes at once",
        })
    }
}

/// A running cluster, and the records that it must have.
struct Migration<'a> {
    cluster: &'a Cluster<'a>,
    /// The control nodes, followed by the workers.
    nodes: Vec<Node>,
    /// Whether the earlier version has logins, topic rules and data sets. 0.1.0 does not.
    has_all_tables: bool,
    /// The number of running tasks of each job that exists.
    running: BTreeMap<String, u64>,
    /// The number of tasks that each job has started, including the jobs that were removed.
    starts: BTreeMap<String, u64>,
    /// The names of the changes so far. Each has added a label, a topic rule and a data set of that name.
    changes: Vec<String>,
}

/// Starts a cluster of the earlier version, fills it with records, and upgrades it.
pub(super) fn run(cluster: &Cluster<'_>, plan: Plan) -> Result<(), String> {
    let mut migration = Migration::start(cluster)?;
    match plan {
        Plan::ControlsAtOnce => migration.restart(&CONTROLS)?,
        Plan::AllAtOnce => migration.restart(&[&CONTROLS[..], &WORKERS].concat())?,
    }
    migration.check_switch()?;
    // After this restart, the records can only come from the cluster state.
    migration.restart(&CONTROLS)?;
    migration.change(CONTROLS[1], false)?;
    if plan == Plan::ControlsAtOnce {
        migration.check_store_refusal()?;
        migration.check_node_refusal()?;
    }
    Ok(())
}

impl<'a> Migration<'a> {
    fn start(cluster: &'a Cluster<'a>) -> Result<Self, String> {
        let nodes = CONTROLS.into_iter().chain(WORKERS).map(|name| cluster.start(name, false));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        cluster.wait_until_ready(&nodes)?;
        let (old, has_all_tables) = (&cluster.programs.old, cluster.programs.old_has_command("data"));
        let (running, starts, changes) = Default::default();
        let mut migration = Self { cluster, nodes, has_all_tables, running, starts, changes };
        migration.wait_for_members()?;
        migration.apply(old, CONTROLS[0], SERVICE)?;
        migration.apply(old, CONTROLS[0], FINISHED)?;
        if has_all_tables {
            for (name, _) in OPERATORS {
                let file = format!("{name}.invitation");
                migration.cli(
                    old,
                    CONTROLS[0],
                    &format!("invite operator {name} --may read --out {file}"),
                )?;
                run_as(name, old, &["login", &file]).with_code(0)?;
            }
            migration.cli(old, CONTROLS[0], "revoke revoked")?;
        }
        migration.check()?;
        // The second change removes the job of the first.
        CONTROLS[1..].iter().try_for_each(|control| migration.change(control, false))?;
        Ok(migration)
    }

    /// Retries a command with space-separated arguments until it succeeds, and returns its stdout.
    fn cli(&self, program: &Launcher, control: &str, line: &str) -> Result<String, String> {
        Ok(self.cluster.run_ok(program, control, &line.split(' ').collect::<Vec<_>>())?.out)
    }

    /// Retries a command with space-separated arguments until its JSON output satisfies `matches`.
    fn expect(
        &self,
        program: &Launcher,
        control: &str,
        line: &str,
        matches: impl Fn(&Value) -> bool,
    ) -> Result<(), String> {
        let arguments: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
        self.cluster.expect_json(program, control, &arguments, &format!("`{line}` is as expected"), matches)
    }

    /// Waits until each control node lists all nodes as ready. A node that has just started is ready by itself.
    fn wait_for_members(&self) -> Result<(), String> {
        CONTROLS.into_iter().try_for_each(|control| {
            self.expect(&self.cluster.programs.old, control, "node ls", |list| {
                rows(&list["nodes"]).filter(|node| node["worker"]["status"] == "ready").count()
                    == self.nodes.len()
            })
        })
    }

    /// Creates a job with one instance. Each of its tasks appends the job's name to the file `starts`.
    fn apply(&mut self, program: &Launcher, control: &str, job: &str) -> Result<(), String> {
        let (when, work) = if job == FINISHED { ("never", "true") } else { ("always", "sleep 100000") };
        let text = format!(
            "name = '{job}'\ncount = 1\nrestart = {{ when = '{when}', pause-initial = '100ms' }}\n\
             [process]\nprogram = 'sh'\narguments = ['-c', 'echo {job} >> starts; exec {work}']\n"
        );
        program.write("job.toml", &text)?;
        self.running.insert(job.to_owned(), u64::from(job != FINISHED));
        self.starts.insert(job.to_owned(), 1);
        self.cli(program, control, "job apply job.toml").map(drop)
    }

    /// Changes every kind of record through `control`, with the CLI of the given version.
    fn change(&mut self, control: &str, is_new: bool) -> Result<(), String> {
        let (program, name) =
            (self.cluster.programs.get(is_new), format!("change-{:02}", self.changes.len()));
        if let Some(previous) = self.changes.last() {
            self.running.remove(previous);
            self.cli(program, control, &format!("job rm {previous}"))?;
        }
        self.apply(program, control, &name)?;
        for counts in [&mut self.running, &mut self.starts] {
            *counts.entry(SERVICE.to_owned()).or_default() += 1;
        }
        self.cli(program, control, &format!("job scale {SERVICE} {}", self.running[SERVICE]))?;
        self.cli(program, control, &format!("node label {} {name}", WORKERS[0]))?;
        if self.has_all_tables {
            self.cli(program, control, &format!("topic rules allow {name} --publish"))?;
            self.cli(program, control, &format!("data create {name} --copies 2"))?;
            self.cli(program, control, &format!("data put {name}/page page"))?;
        }
        self.changes.push(name);
        self.check()
    }

    /// Stops all the named nodes, and then starts them with the current version.
    fn restart(&mut self, names: &[&str]) -> Result<(), String> {
        // Control nodes stop first, so that they cannot move the tasks of one worker to the other.
        self.nodes.iter_mut().filter(|node| names.contains(&node.name)).try_for_each(Node::stop)?;
        for node in self.nodes.iter_mut().filter(|node| names.contains(&node.name)) {
            *node = self.cluster.start(node.name, true)?;
        }
        if names.contains(&WORKERS[0]) {
            // Tasks end with their workers.
            self.starts.iter_mut().for_each(|(job, starts)| *starts += self.running.get(job).unwrap_or(&0));
        }
        self.cluster.wait_until_ready(&self.nodes)?;
        self.wait_for_members()?;
        self.check()?;
        println!("    restarted {} with the current version: all records are present", names.join(", "));
        Ok(())
    }

    /// Checks the records on every control node with both CLIs, and that no task has started unexpectedly.
    fn check(&self) -> Result<(), String> {
        for control in CONTROLS {
            // The current CLI does not support the earlier control nodes.
            for is_new in [false].into_iter().chain(self.nodes[0].is_new.then_some(true)) {
                self.check_at(self.cluster.programs.get(is_new), control)?;
            }
        }
        eventually(&format!("the jobs have started exactly these tasks: {:?}", self.starts), || {
            let mut starts = BTreeMap::new();
            for job in
                fs::read_to_string(self.cluster.programs.new.path("work/starts")).unwrap_or_default().lines()
            {
                *starts.entry(job.to_owned()).or_default() += 1;
            }
            if starts == self.starts { Ok(()) } else { Err(format!("{starts:?}")) }
        })
    }

    fn check_at(&self, program: &Launcher, control: &str) -> Result<(), String> {
        self.expect(program, control, "job ls", |jobs| {
            let is_listed = |(name, running): (&String, &u64)| {
                let status = if name == FINISHED { "complete" } else { "placed" };
                rows(jobs)
                    .any(|job| job["name"] == *name && job["running"] == *running && job["status"] == status)
            };
            rows(jobs).count() == self.running.len() && self.running.iter().all(is_listed)
        })?;
        self.expect(program, control, &format!("node describe {}", WORKERS[0]), |node| {
            let labels = node["worker"]["labels"].as_str().unwrap_or_default();
            self.changes.iter().all(|name| labels.contains(name))
        })?;
        if !self.has_all_tables {
            return Ok(());
        }
        for (line, key) in [("topic rules", "filter"), ("data ls", "set")] {
            self.expect(program, control, line, |list| {
                self.changes.iter().all(|name| rows(list).any(|row| row[key] == *name))
            })?;
        }
        for set in self.changes.first().into_iter().chain(self.changes.last()) {
            let object = self.cli(program, control, &format!("data get {set}/page"))?;
            if object != "a page\n" {
                return Err(format!("the object {set}/page has the wrong content on {control}: {object:?}"));
            }
        }
        let status = self.cluster.run_ok(program, control, &["status", "-o", "json"])?.try_json()?;
        let address = status["listen"].as_str().ok_or(format!("{control} reports no address"))?;
        OPERATORS.into_iter().try_for_each(|(name, code)| {
            let arguments = ["node", "ls", "--cluster", "compat", "--address", address];
            eventually(&format!("a command of the {name} operator exits with {code} on {control}"), || {
                run_as(name, program, &arguments).with_code(code).map(drop)
            })
        })
    }

    /// Checks that every control node has imported its records, votes, and has kept a backup of its store.
    fn check_switch(&self) -> Result<(), String> {
        for node in &self.nodes[..CONTROLS.len()] {
            wait_until_logged(slice::from_ref(node), "moved this node's records to the cluster state")?;
            self.expect(&self.cluster.programs.new, node.name, "state", |state| {
                check_voters(state).is_ok() && state["bytes"].as_u64() > Some(0)
            })?;
            let backup = self.cluster.programs.new.path(node.name).join("node.redb.format-1");
            if !backup.exists() {
                return Err(format!("the backup {} is missing", backup.display()));
            }
        }
        self.check()
    }

    /// Checks that the earlier version refuses an upgraded store, and leaves it usable.
    fn check_store_refusal(&mut self) -> Result<(), String> {
        self.nodes[0].stop()?;
        let log = self.cluster.start(CONTROLS[0], false)?.wait_for_failure()?;
        println!(
            "    the earlier version refuses the upgraded store: {}",
            log.lines().last().unwrap_or_default()
        );
        self.nodes[0] = self.cluster.start(CONTROLS[0], true)?;
        self.wait_for_members()?;
        self.check()
    }

    /// Checks that a control node of the earlier version cannot join, and that the reason is reported.
    fn check_node_refusal(&mut self) -> Result<(), String> {
        let mut old = self.cluster.start(SPARE_CONTROL, false)?;
        wait_until_logged(&self.nodes, "control nodes before 0.1.13 cannot join this cluster")?;
        // 0.1.0 has no notices.
        if self.has_all_tables {
            self.expect(&self.cluster.programs.old, old.name, "status", |status| {
                status["notices"].to_string().contains("upgrade this node")
            })?;
        }
        for control in CONTROLS {
            self.expect(&self.cluster.programs.new, control, "status", |status| {
                rows(&status["members"]).all(|member| member["node"] != SPARE_CONTROL)
            })?;
        }
        old.stop()?;
        println!("    the cluster refuses a control node of the earlier version");
        self.change(CONTROLS[0], true)
    }
}

/// Runs a command with the saved logins of `operator`.
fn run_as(operator: &str, program: &Launcher, arguments: &[&str]) -> CommandOutput {
    program.run_with(("XDG_CONFIG_HOME", &program.path(operator).to_string_lossy()), arguments)
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Waits until any of `nodes` has logged `text`.
fn wait_until_logged(nodes: &[Node], text: &str) -> Result<(), String> {
    eventually(&format!("a node logs {text:?}"), || {
        match nodes.iter().any(|node| node.agent.log().contains(text)) {
            true => Ok(()),
            false => Err(format!("none of {:?} has", nodes.iter().map(|node| node.name).collect::<Vec<_>>())),
        }
    })
}
