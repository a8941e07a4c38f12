//! Runs the two-machine tutorial as typed, as an ordinary user, with a network namespace, a host name and a home
//! directory for each machine.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use test_kit::{Host, Network, Process};
use tests::{program, until};

use crate::namespaces::test_lock::TestLock;

#[path = "../../crates/phalanx-cli/tests/program/page.rs"]
#[allow(dead_code, reason = "this test runs only one page")]
mod page;

use page::{Block, Step, When, blocks, is_as_shown};

const TUTORIAL: &str = include_str!("../../docs/tutorials/two-machines.md");
const RECIPES: &str = include_str!("../../docs/guides/recipes.md");

/// The tutorial's machines. The first gets the address that the tutorial uses.
const MACHINES: [&str; 4] = ["server-1", "server-2", "server-3", "laptop"];

/// The prefixes of the secrets that the reader pastes from an earlier command's output.
const PASTED: [&str; 2] = ["phalanx-join-", "phalanx-invitation-"];

const NOBODY: u32 = 65_534;

/// The script that names the machine, and runs a command as `nobody`. That user may be unable to reach the target
/// directory, so the executable is mounted elsewhere.
const ENTER: &str = r#"set -e
    echo "$1" > /proc/sys/kernel/hostname
    mount --bind "$2" "$3/phalanx"
    exec setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig KILL \
        env -i HOME="$PWD" PATH="$3:/usr/bin:/bin" sh -c "$4""#;

struct Lab {
    nodes: Vec<Process>,
    hosts: BTreeMap<&'static str, Host>,
    /// The latest secret with each prefix of [`PASTED`].
    clipboard: BTreeMap<&'static str, String>,
    directory: tempfile::TempDir,
    _net: Network,
}

impl Lab {
    fn new() -> Self {
        let (net, directory) = (Network::temporary(1).unwrap(), tempfile::tempdir().unwrap());
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
        File::create(directory.path().join("phalanx")).unwrap();
        for name in MACHINES {
            fs::create_dir(directory.path().join(name)).unwrap();
            chown(directory.path().join(name), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let hosts = MACHINES.into_iter().map(|name| (name, net.add_host(0).unwrap())).collect();
        Self { nodes: Vec::new(), hosts, clipboard: BTreeMap::new(), directory, _net: net }
    }

    fn home(&self, machine: &str) -> PathBuf {
        self.directory.path().join(machine)
    }

    fn start(&self, machine: &str, line: &str, output: &Path) -> Process {
        let paste =
            |line: String, (prefix, secret): (&&str, &String)| line.replace(&format!("{prefix}…"), secret);
        let line = self.clipboard.iter().fold(line.to_owned(), paste);
        let output = File::create(output).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", self.hosts[machine].namespace.name()]);
        command.args(["unshare", "--uts", "--mount", "sh", "-c", ENTER, "sh", machine]);
        command.arg(program()).arg(self.directory.path()).arg(line).current_dir(self.home(machine));
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        Process::spawn(&mut command).unwrap()
    }

    /// Runs a command to its end. Returns its exit code and output.
    async fn run(&self, machine: &str, line: &str) -> (Option<i32>, String) {
        let output = self.directory.path().join("output");
        let mut process = self.start(machine, line, &output);
        let status = until(line, async || process.try_wait().unwrap()).await;
        (status.code(), fs::read_to_string(output).unwrap())
    }

    /// Runs a step of the tutorial. `phalanx init` keeps running once it has printed what the page shows.
    async fn follow(&mut self, machine: &str, Step { command, shown, .. }: &Step) {
        let check = |printed: String| {
            let is_shown = shown.is_empty() || is_as_shown(shown, &printed.lines().collect::<Vec<_>>());
            if is_shown && (printed.ends_with('\n') || printed.is_empty()) {
                Ok(printed)
            } else {
                Err(printed)
            }
        };
        let printed = if command.starts_with("phalanx init") {
            let output = self.home(machine).with_extension("log");
            self.nodes.push(self.start(machine, &format!("exec {command}"), &output));
            until(command, async || check(fs::read_to_string(&output).unwrap())).await
        } else {
            let (code, printed) = self.run(machine, command).await;
            assert_eq!(code, Some(0), "{command}: {printed}");
            check(printed).unwrap_or_else(|printed| panic!("{command} printed:\n{printed}"))
        };
        for prefix in PASTED {
            let secret = printed.split_whitespace().find(|word| word.starts_with(prefix));
            self.clipboard.extend(secret.map(|secret| (prefix, secret.to_owned())));
        }
    }
}

#[tokio::test]
#[ignore = "needs: network namespaces"]
async fn tutorial_works_as_typed() {
    let _lock = TestLock::acquire();
    let mut lab = Lab::new();
    for block in blocks("two-machines.md", TUTORIAL) {
        let Block::Commands { when: When::On(machine), steps } = block else { continue };
        if machine == "server-3" {
            // The reader copies the secret.
            let copy = lab.home("server-3").join("secret");
            fs::copy(lab.home("server-1").join(".config/phalanx/secret"), &copy).unwrap();
            chown(copy, Some(NOBODY), None).unwrap();
        }
        for step in &steps {
            lab.follow(&machine, step).await;
        }
    }
    assert_eq!(lab.nodes.len(), 3);
    assert_eq!(lab.run("server-3", "grep ^strict-state .config/phalanx/control.toml").await.0, Some(0));
    let count = |name| fs::read_dir(lab.home("laptop").join(name)).unwrap().count();
    assert_eq!(count("packed"), count("originals"));
    laptop_runs_the_recipes_on_the_cluster(&lab).await;

    let worker = fs::read_to_string(format!("/proc/{}/cmdline", lab.nodes[1].id())).unwrap();
    assert!(worker.contains("worker.toml") && !worker.contains("--join"), "the token is visible: {worker}");

    // A refused machine keeps no configuration, so it can try again.
    for (flags, problem) in
        [("--node server-2", "is taken"), ("--node new --allow-programs ./relative", "./relative")]
    {
        let (code, printed) =
            lab.run("laptop", &format!("echo phalanx-join-… | phalanx init --join - {flags}")).await;
        assert!(code != Some(0) && printed.contains(problem), "{printed}");
        assert!(!lab.home("laptop").join(".config/phalanx/worker.toml").exists());
    }
    let (_, tokens) = lab.run("server-1", "phalanx token ls").await;
    assert!(tokens.contains("valid (5 left)"), "{tokens}");
    let (code, repeated) = lab.run("server-1", "exec phalanx init").await;
    assert!(code == Some(0) && !repeated.contains("--join") && !repeated.contains("wrote"), "{repeated}");
    for flag in
        ["--cluster other", "--allow-programs xz", "--peer 10.66.0.3 --secret-file .config/phalanx/secret"]
    {
        let (code, printed) = lab.run("server-1", &format!("exec phalanx init {flag}")).await;
        let problem = format!("{} differs", flag.split(' ').next().unwrap());
        assert!(code == Some(2) && printed.contains(&problem), "{printed}");
    }
    let (code, printed) =
        lab.run("server-1", "XDG_CONFIG_HOME=$HOME/c XDG_STATE_HOME=$HOME/s phalanx init").await;
    assert!(code == Some(2) && printed.contains("--listen") && !printed.contains("wrote"), "{printed}");
    for line in tokens.lines().filter(|line| line.contains("join-token")) {
        let id = line.split(' ').next().unwrap();
        assert_eq!(lab.run("server-1", &format!("phalanx token revoke {id}")).await.0, Some(0));
    }
    let (code, refused) = lab.run("laptop", "exec phalanx init --node new --join phalanx-join-…").await;
    assert!(code == Some(5) && refused.contains("the join token was revoked"), "{code:?}: {refused}");
    let (_, warned) = lab.run("server-1", "phalanx invite workers --reach localhost").await;
    assert!(warned.contains("loopback address"), "{warned}");
    worker_keeps_its_name_after_an_interruption_and_a_revocation(&lab).await;
}

async fn laptop_runs_the_recipes_on_the_cluster(lab: &Lab) {
    for block in blocks("recipes.md", RECIPES) {
        match block {
            Block::File { name, text } => fs::write(lab.home("laptop").join(name), text).unwrap(),
            Block::Commands { when: When::InTurn, steps } => {
                // A block runs as one script, because its commands share variables.
                let script = Vec::from_iter(steps.iter().map(|step| step.command.replace(" --local", "")));
                let (code, printed) = lab.run("laptop", &format!("set -e\n{}", script.join("\n"))).await;
                assert_eq!(code, Some(0), "{script:?}: {printed}");

                for step in steps.iter().filter(|step| !step.shown.is_empty()) {
                    let shown = [&["…".to_owned()][..], &step.shown, &["…".to_owned()]].concat();
                    assert!(
                        is_as_shown(&shown, &Vec::from_iter(printed.lines())),
                        "{}: {printed}",
                        step.command
                    );
                }
            }
            Block::Commands { .. } => {}
        }
    }

    // The machines share one file system, so the worker has saved the nightly report in the laptop's home.
    assert_eq!(fs::read_dir(lab.home("laptop").join("reports")).unwrap().count(), 1);
}

async fn worker_keeps_its_name_after_an_interruption_and_a_revocation(lab: &Lab) {
    let join_line = async |invitee: &str| {
        let (_, printed) =
            lab.run("server-1", &format!("phalanx invite {invitee} --reach 10.66.0.1 --out -")).await;
        let secret = printed.split_whitespace().find(|word| word.starts_with("phalanx-")).unwrap();
        format!("exec phalanx init --node spare --join {secret}")
    };
    let join = async |line: &str| {
        let output = lab.home("laptop").with_extension("log");
        let process = lab.start("laptop", line, &output);
        let is_hosted = |log: String| if log.contains("hosted by") { Ok(()) } else { Err(log) };
        until("the worker has joined", async || is_hosted(fs::read_to_string(&output).unwrap())).await;
        process
    };
    // A dangling link makes the first run fail after the cluster has reserved the name.
    let (line, config) = (join_line("workers --count 1").await, lab.home("laptop").join(".config/phalanx"));
    symlink("absent", config.join("invitation")).unwrap();
    let (code, printed) = lab.run("laptop", &line).await;
    assert!(code == Some(1) && printed.contains("cannot write"), "{printed}");
    fs::rename(config.join("invitation"), config.join(".invitation.999999999")).unwrap();
    let worker = join(&line).await;
    for leftover in [".invitation.999999999", "invitation.key"] {
        assert!(config.join(leftover).symlink_metadata().is_err(), "{leftover}");
    }

    assert_eq!(lab.run("server-1", "phalanx revoke spare").await.0, Some(0));
    until("init reports the revocation", async || match lab.run("laptop", &line).await {
        (Some(5), printed) if printed.contains("was revoked") => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
    drop(worker);
    drop(join(&join_line("worker spare").await).await);
}
