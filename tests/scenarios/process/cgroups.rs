//! Cgroups enforce a program's limits, report out-of-memory kills, and are removed afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use phalanx::TaskError;
use phalanx_drivers::process::{Exit, InForce, Limits, Means, ProcessError, Program, Said, run};
use test_kit::TestDirectory;
use tests::{first, known_result, soon, until};

use super::fixture::{Fixture, kill, marker, policy, processes, shell};
use super::worker_process::WorkerProcess;

/// The mount point of the cgroup v1 hierarchies.
const MOUNT: &str = "/sys/fs/cgroup";

/// The cgroup v1 controllers that these tests use.
const CONTROLLERS: [&str; 3] = ["memory", "pids", "cpu"];

/// A parent cgroup that is removed on drop. The removal fails if any task's cgroup remains.
struct Parent(String);

impl Parent {
    fn new(scenario: &str) -> Self {
        let parent = Self(format!("phalanx-{scenario}-{}", std::process::id()));
        let created = parent.directories().iter().all(|directory| fs::create_dir(directory).is_ok());
        assert!(created, "this test needs root, and cgroup v1 with the memory, pids and cpu controllers");
        parent
    }

    fn directories(&self) -> [PathBuf; 3] {
        CONTROLLERS.map(|controller| Path::new(MOUNT).join(controller).join(&self.0))
    }

    /// Returns the number of task cgroups, summed over all controllers.
    fn groups(&self) -> usize {
        let inner = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
        self.directories().into_iter().flat_map(inner).filter(|entry| entry.path().is_dir()).count()
    }

    fn remove(&self) {
        for directory in self.directories() {
            let _ = fs::remove_dir(directory);
        }
    }
}

impl Drop for Parent {
    fn drop(&mut self) {
        self.remove();
    }
}

async fn in_force(fixture: &Fixture, program: &Program) -> InForce {
    let events = fixture.event_log.wait(program, "the program starts", |events| !events.is_empty()).await;
    let Said::Started { in_force, .. } = &events[0] else { panic!("{events:?}") };
    *in_force
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: cgroup v1"]
async fn memory_process_and_cpu_limits_are_enforced() {
    let parent = Parent::new("held");
    let directory = TestDirectory::new();
    let policy = policy(directory.path()).cgroup(&parent.0);
    let fixture = Fixture::start("held-c", directory.path().to_owned(), [("held-w", policy)]).await;

    let limits = Limits { memory_bytes: Some(24 << 20), ..Limits::default() };
    // `tail` buffers the whole line, which is 200 MB long.
    let greedy = "head -c 200000000 /dev/zero | tail -n 1 | wc -c; echo survived";
    let program = fixture.run("held-w", shell(greedy).limits(limits)).await;
    let finished = soon("the program is killed for running out of memory", program.finished()).await.unwrap();
    assert!(finished.out_of_memory, "{finished:?}");
    assert_ne!(finished.last_lines.first().map(String::as_str), Some("200000000"));
    let in_force = in_force(&fixture, &program).await;
    assert_eq!((in_force.memory, in_force.processes), (Means::Cgroup, Means::Nothing));
    let program =
        fixture.run("held-w", shell("head -c 2000000 /dev/zero | tail -n 1 | wc -c").limits(limits)).await;
    let finished = soon("the program ends within its memory limit", program.finished()).await.unwrap();
    assert_eq!((finished.out_of_memory, finished.last_lines), (false, vec!["2000000".to_owned()]));

    let limits = Limits { processes: Some(4), ..Limits::default() };
    let program = fixture
        .run("held-w", shell("for i in 1 2 3 4 5 6; do sleep 3 & done; echo all").limits(limits))
        .await;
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
    let program = fixture.run("held-w", shell(&script).limits(limits)).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(0), "{finished:?}");
    assert_eq!(finished.last_lines[0], "20000");
    let throttled = finished.last_lines.iter().find_map(|line| line.strip_prefix("nr_throttled "));
    assert!(throttled.unwrap().parse::<u32>().unwrap() > 0, "{finished:?}");

    assert_eq!(parent.groups(), 0, "each cgroup should be removed with its program");
    fixture.cluster.shutdown().await;
}

/// A service manager delegates a cgroup subtree to the worker, which creates its programs' cgroups inside it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: cgroup v1"]
async fn programs_run_in_cgroups_below_the_workers_own() {
    let parent = Parent::new("own");
    let directory = TestDirectory::new();
    let fixture = Fixture::start("own-c", directory.path().to_owned(), []).await;
    let [memory, processes, cpu] =
        parent.directories().map(|directory| directory.join("cgroup.procs").display().to_string());
    let enter =
        format!("for group in {memory} {processes} {cpu}; do echo $$ > $group; done; exec \"$0\" \"$@\"");
    let worker = WorkerProcess::start_with_script(
        &enter,
        &fixture,
        "own-w",
        directory.path(),
        "kill",
        Some("./programs"),
    );
    let limits = Limits { memory_bytes: Some(64 << 20), ..Limits::default() };
    let program = shell("sed -n 's/.*:memory://p' /proc/self/cgroup").limits(limits);
    let handle = fixture.worker("own-w");
    let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    let own = format!("/{}/programs/task-", parent.0);
    assert!(finished.last_lines[0].starts_with(&own), "{finished:?}");
    assert_eq!(in_force(&fixture, &program).await.memory, Means::Cgroup);
    drop(worker);
    // The parent cgroup of all programs remains for the next start, until the service manager removes it.
    assert!(parent.directories().iter().any(|directory| fs::remove_dir(directory.join("programs")).is_ok()));
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: cgroup v1"]
async fn processes_and_cgroups_of_dead_supervisor_are_removed() {
    let parent = Parent::new("cleared");
    let directory = TestDirectory::new();
    let fixture = Fixture::start("cleared-c", directory.path().to_owned(), []).await;
    let start_worker =
        || WorkerProcess::start_in_cgroup(&fixture, "cleared-w", directory.path(), "keep", Some(&parent.0));
    let mut worker = start_worker();
    let [sleeps, leads] = [marker(), marker()];
    let limits = Limits { processes: Some(50), memory_bytes: Some(64 << 20), ..Limits::default() };
    // The first `sleep` leaves the process group, so only its cgroup links it to the task.
    let script = format!("setsid sleep {sleeps} & echo parent $PPID; sleep {sleeps}");
    let program = shell(&script).argument(&leads).limits(limits).keep();
    let handle = fixture.worker("cleared-w");
    for worker_is_away in [false, true] {
        let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
        until("both `sleep` processes run", async || processes(&sleeps).len() == 2).await;
        let events = fixture
            .event_log
            .wait(&program, "the program prints its parent's PID", |events| events.len() == 2)
            .await;
        let parent_pid = super::fixture::text(&events, phalanx_drivers::process::Stream::Stdout);
        let parent_pid = parent_pid.trim().strip_prefix("parent ").unwrap();
        if worker_is_away {
            worker.kill();
        }
        kill(parent_pid);
        if worker_is_away {
            until("the shell dies with its supervisor", async || processes(&leads).is_empty()).await;
            // Poll, because `setsid` can be in the middle of `exec`, when its command line is briefly empty.
            until("the shell's children survive", async || processes(&sleeps).len() == 2).await;
            assert_eq!(parent.groups(), 2);
            worker = start_worker();
        }
        let end = known_result("the task ends", async || program.finished().await).await;
        let expected = matches!(end, Err(TaskError::Failed(ProcessError::SupervisorLost(_))));
        assert!(expected, "{end:?}");
        until("no process is left", async || processes(&sleeps).is_empty()).await;
        until("no cgroup is left", async || parent.groups() == 0).await;
    }
    drop(worker);
    fixture.cluster.shutdown().await;
}
