//! Cgroups enforce a program's limits, report out-of-memory kills, and are removed afterwards.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use phalanx::TaskError;
use phalanx_drivers::process::{Exit, InForce, Limits, Means, ProcessError, Program, Said, run};
use tests::{first, known_end, soon, until};

use super::apart::Apart;
use super::stage::{Stage, marker, policy, processes, shell};

/// The mount point of the cgroup v1 hierarchies.
const MOUNT: &str = "/sys/fs/cgroup";

/// The cgroup v1 controllers that these tests use.
const CONTROLLERS: [&str; 3] = ["memory", "pids", "cpu"];

/// A parent cgroup that is removed on drop. The removal fails if any task's cgroup remains.
struct Parent(String);

impl Parent {
    fn new(scenario: &str) -> Self {
        let parent = Self(format!("phalanx-{scenario}-{}", std::process::id()));
        let may = parent.folders().iter().all(|folder| fs::create_dir(folder).is_ok());
        assert!(may, "this test needs root, and cgroup v1 with the memory, pids and cpu controllers");
        parent
    }

    fn folders(&self) -> [PathBuf; 3] {
        CONTROLLERS.map(|controller| Path::new(MOUNT).join(controller).join(&self.0))
    }

    /// Returns the number of task cgroups, summed over all controllers.
    fn groups(&self) -> usize {
        let inner = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
        self.folders().into_iter().flat_map(inner).filter(|entry| entry.path().is_dir()).count()
    }

    fn remove(&self) {
        for folder in self.folders() {
            let _ = fs::remove_dir(folder);
        }
    }
}

impl Drop for Parent {
    fn drop(&mut self) {
        self.remove();
    }
}

async fn in_force(stage: &Stage, program: &Program) -> InForce {
    let said = stage.listener.wait(program, "the program starts", |said| !said.is_empty()).await;
    let Said::Started { in_force, .. } = &said[0] else { panic!("{said:?}") };
    *in_force
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_processes_and_processor_are_held_for_real() {
    let parent = Parent::new("held");
    let folder = tempfile::tempdir().unwrap();
    let policy = policy(folder.path()).cgroup(&parent.0);
    let stage = Stage::start("held-c", folder.path().to_owned(), [("held-w", policy)]).await;

    let limits = Limits { memory_bytes: Some(24 << 20), ..Limits::default() };
    // `tail` buffers the whole line, which is 200 MB long.
    let greedy = "head -c 200000000 /dev/zero | tail -n 1 | wc -c; echo survived";
    let program = stage.run("held-w", shell(greedy).limits(limits)).await;
    let finished = soon("the program is killed for running out of memory", program.finished()).await.unwrap();
    assert!(finished.out_of_memory, "{finished:?}");
    assert_ne!(finished.last_lines.first().map(String::as_str), Some("200000000"));
    let in_force = in_force(&stage, &program).await;
    assert_eq!((in_force.memory, in_force.processes), (Means::Cgroup, Means::Nothing));
    let program =
        stage.run("held-w", shell("head -c 2000000 /dev/zero | tail -n 1 | wc -c").limits(limits)).await;
    let finished = soon("the program ends within its memory limit", program.finished()).await.unwrap();
    assert_eq!((finished.out_of_memory, finished.last_lines), (false, vec!["2000000".to_owned()]));

    let limits = Limits { processes: Some(4), ..Limits::default() };
    let program =
        stage.run("held-w", shell("for i in 1 2 3 4 5 6; do sleep 3 & done; echo all").limits(limits)).await;
    let finished = soon("the shell exits when it cannot fork", program.finished()).await.unwrap();
    assert!(!finished.last_lines.contains(&"all".to_owned()), "{finished:?}");
    assert!(!finished.out_of_memory);

    let limits = Limits { cpu_percent: Some(20), ..Limits::default() };
    let group = format!("{MOUNT}/cpu$(sed -n 's/.*:cpu://p' /proc/self/cgroup)");
    // Spin until throttled, because a program on a busy machine may take a while to use 20 % of a core.
    let script = format!(
        "g={group}; until grep -q 'nr_throttled [1-9]' $g/cpu.stat; do \
         i=0; while [ $i -lt 20000 ]; do i=$((i+1)); done; done; cat $g/cpu.cfs_quota_us $g/cpu.stat"
    );
    let program = stage.run("held-w", shell(&script).limits(limits)).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(0), "{finished:?}");
    assert_eq!(finished.last_lines[0], "20000");
    let throttled = finished.last_lines.iter().find_map(|line| line.strip_prefix("nr_throttled "));
    assert!(throttled.unwrap().parse::<u32>().unwrap() > 0, "{finished:?}");

    assert_eq!(parent.groups(), 0, "each cgroup should be removed with its program");
    stage.cluster.shutdown().await;
}

/// A service manager delegates a cgroup subtree to the worker, which creates its programs' cgroups inside it.
#[tokio::test(flavor = "multi_thread")]
async fn groups_below_the_workers_own_one_hold_programs_too() {
    let parent = Parent::new("own");
    let folder = tempfile::tempdir().unwrap();
    let stage = Stage::start("own-c", folder.path().to_owned(), []).await;
    let [memory, processes, cpu] =
        parent.folders().map(|folder| folder.join("cgroup.procs").display().to_string());
    let enter =
        format!("for group in {memory} {processes} {cpu}; do echo $$ > $group; done; exec \"$0\" \"$@\"");
    let worker = Apart::start_by(&enter, &stage, "own-w", folder.path(), "kill", Some("./programs"));
    let limits = Limits { memory_bytes: Some(64 << 20), ..Limits::default() };
    let program = shell("sed -n 's/.*:memory://p' /proc/self/cgroup").limits(limits);
    let handle = stage.worker("own-w");
    let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    let own = format!("/{}/programs/task-", parent.0);
    assert!(finished.last_lines[0].starts_with(&own), "{finished:?}");
    assert_eq!(in_force(&stage, &program).await.memory, Means::Cgroup);
    drop(worker);
    // The parent cgroup of all programs remains for the next start, until the service manager removes it.
    assert!(parent.folders().iter().any(|folder| fs::remove_dir(folder.join("programs")).is_ok()));
    stage.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_supervisor_leaves_behind_is_cleared_with_its_groups() {
    let parent = Parent::new("cleared");
    let folder = tempfile::tempdir().unwrap();
    let stage = Stage::start("cleared-c", folder.path().to_owned(), []).await;
    let start_worker = || Apart::start_in(&stage, "cleared-w", folder.path(), "keep", Some(&parent.0));
    let mut worker = start_worker();
    let [sleeps, leads] = [71, 72].map(marker);
    let limits = Limits { processes: Some(50), memory_bytes: Some(64 << 20), ..Limits::default() };
    // The first `sleep` leaves the process group, so only its cgroup links it to the task.
    let script = format!("setsid sleep {sleeps} & echo parent $PPID; sleep {sleeps}");
    let program = shell(&script).argument(&leads).limits(limits).keep();
    let handle = stage.worker("cleared-w");
    for worker_is_away in [false, true] {
        let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
        until("both `sleep` processes run", async || processes(&sleeps).len() == 2).await;
        let said = stage
            .listener
            .wait(&program, "the program prints its parent's PID", |said| said.len() == 2)
            .await;
        let parent_pid = super::stage::text(&said, phalanx_drivers::process::Stream::Stdout);
        let parent_pid = parent_pid.trim().strip_prefix("parent ").unwrap();
        if worker_is_away {
            worker.kill();
        }
        assert!(Command::new("kill").args(["-KILL", parent_pid]).status().unwrap().success());
        if worker_is_away {
            until("the shell dies with its supervisor", async || processes(&leads).is_empty()).await;
            // `setsid` may be in the middle of `exec`, when its command line is briefly empty.
            until("the shell's children survive", async || processes(&sleeps).len() == 2).await;
            assert_eq!(parent.groups(), 2);
            worker = start_worker();
        }
        let end = known_end("the task ends", async || program.finished().await).await;
        let expected = matches!(end, Err(TaskError::Failed(ProcessError::SupervisorLost(_))));
        assert!(expected, "{end:?}");
        until("no process is left", async || processes(&sleeps).is_empty()).await;
        until("no cgroup is left", async || parent.groups() == 0).await;
    }
    drop(worker);
    stage.cluster.shutdown().await;
}
