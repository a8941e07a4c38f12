//! Tests of the agent's Docker configuration and the `phalanx docker` commands.

use std::fs;
use std::io::{BufRead, Read};
use std::process::Stdio;

use serde_json::Value;
use test_kit::docker::{Daemon, Engine, IMAGE, archive, image};
use test_kit::{Agent, CommandOutput, Launcher, Process, eventually};
use tests::program;

/// The name of the only worker.
const WORKER: &str = "worker-1";

const POLICY: &str = r#"
worker-credential-file = "worker"

[drivers.docker]
socket = "SOCKET"
images = ["busybox"]
archive-bytes-max = "64MiB"
exec = true
kept-max = 1
memory-max = "64MiB"
"#;

/// A control node and a worker. The executable must have the feature `docker`.
struct Agents {
    control: Agent,
    _worker: Agent,
    launcher: Launcher,
}

impl Agents {
    fn start(daemon: &Daemon) -> Self {
        let launcher = Launcher::temporary(program()).with_secrets().unwrap();
        launcher.write("worker.toml", &POLICY.replace("SOCKET", daemon.socket().to_str().unwrap())).unwrap();
        let control = launcher.agent_in_memory("control-1", &[]);
        control.wait_until_ready();
        let flags = ["--role", "worker", "--config", "worker.toml", "--discover", &control.listen()];
        let worker = launcher.agent_in_memory(WORKER, &flags);
        worker.wait_until_ready();
        let nodes = control.cli(&["node", "ls", "-o", "json"]).json();
        assert!(nodes["nodes"].to_string().contains(WORKER), "{nodes}");
        Self { control, _worker: worker, launcher }
    }

    /// Runs a CLI command against the control node.
    fn cli(&self, arguments: &[&str]) -> CommandOutput {
        self.control.cli(arguments)
    }

    /// Runs a shell script in a container on the worker, with `flags` added to `phalanx docker run`.
    fn shell(&self, flags: &[&str], script: &str) -> CommandOutput {
        self.cli(&shell(flags, script))
    }

    fn containers(&self) -> Vec<Value> {
        let listed = self.cli(&["docker", "ps", "-o", "json"]).json();
        listed["containers"].as_array().unwrap().clone()
    }
}

fn shell<'a>(flags: &[&'a str], script: &'a str) -> Vec<&'a str> {
    let run = ["docker", "run", WORKER, IMAGE];
    [&run[..], flags, &["--", "sh", "-c", script]].concat()
}

/// Starts a daemon and the agents, and loads the test image.
async fn setup() -> (Daemon, Agents) {
    let daemon = Daemon::start(Engine::Docker).await.unwrap();
    let agents = Agents::start(&daemon);
    fs::write(agents.launcher.path("image.tar"), archive(&image("first"), &[IMAGE])).unwrap();
    let loaded = agents.cli(&["docker", "load", WORKER, "image.tar"]).exits_with(0);
    assert_eq!(loaded.out, format!("docker.io/library/{IMAGE}\n"));
    (daemon, agents)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn docker_run_forwards_output_exit_code_and_signals() {
    let (_daemon, agents) = setup().await;
    let images = agents.cli(&["docker", "images", WORKER, "-o", "json"]).json();
    assert_eq!(images[0]["image"], format!("docker.io/library/{IMAGE}"), "{images}");

    let result = agents.shell(&["--env", "A=b c"], "echo out $A; echo err >&2; exit 7").exits_with(7);
    assert_eq!((result.out.as_str(), result.err.as_str()), ("out b c\n", "err\n"));
    let json = agents.shell(&["-o", "json"], "echo a; exit 2").exits_with(2);
    let lines: Vec<Value> = json.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&lines[0]["text"], &lines[1]["exit"]["code"]), (&"a\n".into(), &2.into()), "{json:?}");
    let large = agents.shell(&[], "yes | head -c 8000000").exits_with(0);
    assert_eq!(
        large.out.len(),
        8_000_000,
        "the container should block until its output is read: {}",
        large.err
    );
    assert_eq!(large.err, "");

    let other = agents.cli(&["docker", "run", WORKER, "alpine"]).exits_with(255);
    assert!(other.err.contains("does not allow the image"), "{other:?}");
    for (flag, expected) in
        [("--privileged", "privileged"), ("--network=host", "host"), ("--mount=/:/m", "directory")]
    {
        let refused = agents.shell(&[flag], "true").exits_with(255);
        assert!(refused.err.contains(expected), "{refused:?}");
    }
    let pulled = agents.cli(&["docker", "pull", WORKER, "busybox:none"]).exits_with(1);
    assert!(pulled.err.contains("does not allow pulling images"), "{pulled:?}");
    let absent = agents.cli(&["docker", "run", WORKER, "busybox:none", "--pull", "never"]).exits_with(255);
    assert!(absent.err.contains("not found: pull it"), "{absent:?}");

    let script = "trap 'echo caught; exit 9' INT; echo ready; while :; do sleep 0.05; done";
    let mut command = agents.launcher.command_for("control-1", &shell(&[], script));
    let mut running = Process::spawn(command.stdout(Stdio::piped())).unwrap();
    let mut output = running.take_stdout();
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    running.signal("INT").unwrap();
    output.read_to_string(&mut line).unwrap();
    assert_eq!((line.as_str(), running.wait().unwrap().code()), ("ready\ncaught\n", Some(9)));
    assert_eq!(agents.containers(), Vec::<Value>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn detached_container_can_be_managed_as_a_task() {
    let (daemon, agents) = setup().await;
    let script = "trap 'echo ended; exit 5' TERM; echo ready; while :; do sleep 0.05; done";
    let name = agents.shell(&["--detach"], script).exits_with(0).out.trim().to_owned();
    let listed = agents.containers();
    assert_eq!(
        (&listed[0]["task"], &listed[0]["state"]),
        (&name.as_str().into(), &"running".into()),
        "{listed:?}"
    );
    eventually("the container logs its first line", || {
        (agents.cli(&["docker", "logs", &name]).exits_with(0).out == "ready\n").then_some(())
    });
    let inside = ["docker", "exec", &name, "--", "sh", "-c", "cat /mark; exit 3"];
    assert_eq!(agents.cli(&inside).exits_with(3).out, "first");
    let stats = agents.cli(&["docker", "stats", "-o", "json"]).json();
    assert_eq!(
        (&stats[0]["task"], &stats[0]["memory_bytes_max"]),
        (&name.as_str().into(), &(64 << 20).into()),
        "{stats}"
    );
    let stopped = agents.cli(&["docker", "stop", &name, "-o", "json"]).json();
    assert_eq!((&stopped["state"], &stopped["exit_code"]), (&"killed".into(), &5.into()), "{stopped}");
    let listed = agents.cli(&["task", "ls", "--all"]).exits_with(0).out;
    assert!(listed.contains("it was told to stop: exited with code 5"), "{listed}");
    assert!(listed.contains("busybox:test sh -c"), "{listed}");
    let logs = agents.cli(&["docker", "logs", "-f", &name]).exits_with(0);
    assert!(logs.out == "ready\nended\n" && logs.err.contains("exited with code 5"), "{logs:?}");
    agents.cli(&["docker", "exec", &name, "--", "true"]).exits_with(255);

    let kept = agents.shell(&["--keep"], "exit 4").exits_with(4);
    assert!(kept.err.contains("kept container"), "{kept:?}");
    let listed = agents.containers();
    assert_eq!(listed[0]["state"], "kept", "{listed:?}");
    let id = &listed[0]["container"].as_str().unwrap()[..12];
    agents.cli(&["docker", "rm", WORKER, "zzz"]).exits_with(3);
    agents.cli(&["docker", "rm", WORKER, id]).exits_with(0);
    assert_eq!((agents.containers(), daemon.containers()), (vec![], vec![]));
}

const JOB: &str = r#"
name = "web"
count = 1
update.healthy-after = '0s'
restart = { restarts-max = 1, pause-initial = "100ms" }

[docker]
image = "busybox:test"
command = ["sh", "-c", "echo no paper; exit 7"]
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_job_restarts_on_failure_and_keeps_running_otherwise() {
    let (daemon, agents) = setup().await;
    agents.launcher.write("web.toml", JOB).unwrap();
    agents.cli(&["job", "apply", "web.toml"]).exits_with(0);
    let described = || agents.cli(&["job", "describe", "web", "-o", "json"]).json();
    let failed = eventually("the instance has failed permanently", || {
        let instance = described()["instances"].get(0).cloned()?;
        (instance["state"] == "failed").then_some(instance)
    });
    assert_eq!(failed["attempt"], 2, "{failed}");
    let ended = failed["ended"].to_string();
    assert!(ended.contains("no paper") && ended.contains("the container exited with code 7"), "{failed}");
    let last = &failed["ended"][1];
    assert_eq!((&last["exit_code"], &last["reason"]), (&7.into(), &"exited with code 7".into()), "{failed}");
    let program = &described()["program"];
    assert_eq!((&program[0], &program[1]), (&"busybox:test".into(), &"sh".into()), "{program}");

    agents.cli(&["job", "rm", "web", "--wait=60s"]).exits_with(0);

    agents.launcher.write("web.toml", &JOB.replace("exit 7", "exec sleep 1000")).unwrap();
    agents.cli(&["job", "apply", "web.toml", "--wait=60s"]).exits_with(0);
    // The instance counts as running when its task starts, which is before the task has created the
    // container.
    eventually("the job's container is running", || (daemon.containers().len() == 1).then_some(()));
    agents.cli(&["job", "rm", "web", "--wait=60s"]).exits_with(0);
    eventually("all containers are removed", || daemon.containers().is_empty().then_some(()));
}
