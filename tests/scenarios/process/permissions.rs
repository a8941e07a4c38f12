//! A worker's policy restricts which programs run, and with which environment, user and limits.

use phalanx::{CallError, Reason, TaskError};
use phalanx_drivers::process::{
    Exit, Finished, Follow, InForce, Limits, Means, Policy, Process, ProcessError, Program, Run, Said,
};
use tests::{Probe, ProbeRequest, soon};

use super::fixture::{FEW, Fixture, WORKER, fixture, policy, shell};

async fn finished(program: &Program) -> Result<Finished, TaskError<ProcessError>> {
    soon("the task ends", program.finished()).await
}

async fn lines(run: Run) -> Vec<String> {
    let program = fixture().run(WORKER, run).await;
    finished(&program).await.unwrap().last_lines
}

#[tokio::test(flavor = "multi_thread")]
async fn disallowed_programs_and_directories_are_refused() {
    for name in ["ls", "/bin/sh", "/usr/bin/env", "../bin/sh", "sh -c true"] {
        let program = fixture().run(WORKER, Run::new(name)).await;
        let refused = Err(TaskError::Failed(ProcessError::ProgramNotAllowed(name.into())));
        assert_eq!(finished(&program).await, refused);
        assert!(fixture().event_log.unique_events(&program).is_empty());
    }
    for directory in ["/", "/etc", "relative", "", "/absent"] {
        let program = fixture().run(WORKER, Run::new("pwd").directory(directory)).await;
        let refused = Err(TaskError::Failed(ProcessError::FolderNotAllowed(directory.into())));
        assert_eq!(finished(&program).await, refused);
    }
    let program = fixture().run(WORKER, Run::new("sh").argument("a\0b")).await;
    let refused = finished(&program).await;
    assert!(matches!(refused, Err(TaskError::Failed(ProcessError::Invalid(_)))), "{refused:?}");
    let log = program.follow(0, std::time::Duration::ZERO).await;
    assert_eq!(log, Err(CallError::Failed(ProcessError::NoSuchLog)));

    // A worker that has not registered the job class runs no programs at all.
    let control = fixture().cluster.controls().next().unwrap();
    let unregistered = control.worker(control.id().clone());
    unregistered
        .request::<Probe>(ProbeRequest::Echo(fixture().cluster.ledger.number(), String::new()))
        .await
        .unwrap();
    let refused = unregistered.start::<Process>(Run::new("sh")).await.map(|_| ()).unwrap_err();
    assert_eq!(refused, CallError::NotExecuted(Reason::NoSuchClass));
    let follow = Follow { task: program.task().id().clone(), from: 0, bytes_max: 1, wait_ms: 0 };
    let refused = unregistered.request::<Process>(follow).await.unwrap_err();
    assert_eq!(refused, CallError::NotExecuted(Reason::NoSuchClass));
}

#[tokio::test(flavor = "multi_thread")]
async fn program_gets_only_given_environment_and_arguments() {
    assert!(lines(Run::new("env")).await.is_empty());
    let run = Run::new("env").environment("B", "two words").environment("A", "");
    assert_eq!(lines(run).await, ["A=", "B=two words"]);
    let arguments = ["$HOME", "*", "a b", "", "; exit 3", "-n"];
    let script = "for word; do echo \"<$word>\"; done; echo \"$0\"";
    let expected: Vec<String> =
        arguments.iter().map(|argument| format!("<{argument}>")).chain(["sh".into()]).collect();
    assert_eq!(lines(Run::new("sh").arguments(["-c", script, "sh"]).arguments(arguments)).await, expected);
    assert_eq!(lines(Run::new("/bin/echo").arguments(["*", "$PATH"])).await, ["* $PATH"]);

    let root = fixture().directory.join("general/root");
    let inner = root.join("inner");
    std::fs::create_dir_all(&inner).unwrap();
    let real = |path: &std::path::Path| std::fs::canonicalize(path).unwrap().display().to_string();
    assert_eq!(lines(Run::new("pwd")).await, [real(&root)]);
    assert_eq!(lines(Run::new("pwd").directory(inner.display().to_string())).await, [real(&inner)]);
    // The program inherits none of the worker's descriptors, except inheritable ones that the test runner
    // left open.
    let open = lines(shell("cd /proc/self/fd; echo *").directory(real(&root))).await;
    let open: Vec<&str> = open[0].split(' ').filter(|number| !is_left_open(number)).collect();
    assert!(open.iter().all(|number| ["0", "1", "2", "3"].contains(number)), "{open:?}");
}

/// Returns whether this process has descriptor `number` open without the close-on-exec flag.
fn is_left_open(number: &str) -> bool {
    const CLOSE_ON_EXEC: u32 = 0o2_000_000;
    let text = std::fs::read_to_string(format!("/proc/self/fdinfo/{number}")).unwrap_or_default();
    let flags = text.lines().find_map(|line| line.strip_prefix("flags:"));
    flags.is_some_and(|flags| {
        u32::from_str_radix(flags.trim(), 8).is_ok_and(|flags| flags & CLOSE_ON_EXEC == 0)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_enforced_and_reported() {
    let limits = Limits {
        memory_bytes: Some(512 << 20),
        cpu_seconds: Some(7),
        open_files: Some(33),
        cpu_percent: Some(50),
        processes: None,
    };
    let run = shell("ulimit -v; ulimit -t; ulimit -n; ulimit -c").limits(limits);
    let program = fixture().run(WORKER, run).await;
    assert_eq!(finished(&program).await.unwrap().last_lines, ["524288", "7", "33", "0"]);
    let events = fixture().event_log.wait(&program, "the program starts", |events| !events.is_empty()).await;
    let Said::Started { in_force, .. } = &events[0] else { panic!("{events:?}") };
    let expected = InForce {
        limits,
        memory: Means::Rlimit,
        processes: Means::Nothing,
        cpu_percent: Means::Nothing,
        others: Means::Rlimit,
    };
    assert_eq!(*in_force, expected, "this worker should not use cgroups");
    let log = fixture().worker(WORKER).task_details(program.task().id()).await.unwrap().unwrap().log;
    assert!(matches!(&log[..], [line] if line.contains("cpu-percent = 50 is not enforced")), "{log:?}");
    let limits = Limits { cpu_seconds: Some(1), ..Limits::default() };
    let program = fixture().run(WORKER, shell("while :; do :; done").limits(limits)).await;
    assert_eq!(finished(&program).await.unwrap().exit, Exit::Signal(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_program_limit_is_enforced() {
    let first = fixture().run(FEW, shell("read x").open_stdin()).await;
    let second = fixture().run(FEW, shell("read x").open_stdin()).await;
    for program in [&first, &second] {
        fixture().event_log.wait(program, "the program starts", |events| !events.is_empty()).await;
    }
    let third = fixture().shell(FEW, "exit 0").await;
    assert_eq!(finished(&third).await, Err(TaskError::Failed(ProcessError::TooMany(2))));
    first.close_stdin().await.unwrap();
    finished(&first).await.unwrap();
    let third = fixture().shell(FEW, "exit 0").await;
    assert_eq!(finished(&third).await.unwrap().exit, Exit::Code(0));
    second.close_stdin().await.unwrap();
    finished(&second).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn start_failure_reports_its_cause() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("not-a-program");
    std::fs::write(&script, "words").unwrap();
    let name = script.display().to_string();
    let policy = policy(directory.path()).allow_program(&name).allow_program("no-such-program");
    let fixture = Fixture::start("start-c", directory.path().to_owned(), [("start-w", policy)]).await;
    for (name, expected) in [(name.as_str(), "denied"), ("no-such-program", "no-such-program")] {
        let program = fixture.run("start-w", Run::new(name)).await;
        match finished(&program).await {
            Err(TaskError::Failed(ProcessError::CannotStart(why))) if why.contains(expected) => {}
            other => panic!("{other:?}"),
        }
    }
    fixture.cluster.shutdown().await;
}

/// Starts a worker and checks that it limits a program to three processes. Returns the fixture and the
/// mechanism that enforced the limit.
async fn check_process_limit(name: &str, directory: &std::path::Path, policy: Policy) -> (Fixture, Means) {
    let fixture = Fixture::start(&format!("{name}-c"), directory.to_owned(), [(name, policy)]).await;
    // Limit only the process count, because the test machine may not allow creating memory cgroups.
    let limits = Limits { processes: Some(3), ..Limits::default() };
    let script = "for i in 1 2 3 4 5 6; do sleep 5 & done; echo all";
    let program = fixture.run(name, shell(script).limits(limits)).await;
    let end = finished(&program).await.unwrap();
    assert!(
        !end.last_lines.contains(&"all".to_owned()),
        "the shell should exit when it cannot fork: {end:?}"
    );
    let means = enforcement(&fixture, &program).await.processes;
    (fixture, means)
}

/// Programs run with the configured user and group IDs. This test requires root.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: root"]
async fn as_another_user_programs_get_configured_ids() {
    let directory = tempfile::tempdir().unwrap();
    let nobody =
        policy(&directory.path().join("nobody")).run_as(65_534, 65_534).supplementary_groups([54_322]);
    // The other user must be able to enter the working directory.
    std::os::unix::fs::chown(directory.path().join("nobody/root"), Some(65_534), Some(65_534)).unwrap();
    make_world_readable(directory.path());
    let (fixture, means) = Box::pin(check_process_limit("user-w", directory.path(), nobody)).await;
    assert_eq!(means, Means::Rlimit);
    let program = fixture.shell("user-w", "id -u; id -g; id -G").await;
    assert_eq!(finished(&program).await.unwrap().last_lines, ["65534", "65534", "65534 54322"]);
    let program =
        fixture.shell("user-w", "true </dev/stdin 2>/dev/stderr && echo reopened >/dev/stdout").await;
    assert_eq!(finished(&program).await.unwrap().last_lines, ["reopened"]);
    fixture.cluster.shutdown().await;
}

/// A cgroup enforces the process limit, and is removed afterwards. This test requires root and a writable
/// cgroup hierarchy.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: pids cgroup"]
async fn in_control_groups_process_limit_is_enforced_and_cleaned_up() {
    let directory = tempfile::tempdir().unwrap();
    let group = format!("phalanx-scenario-{}", std::process::id());
    let grouped = policy(&directory.path().join("grouped")).cgroup(&group);
    let (fixture, means) = Box::pin(check_process_limit("group-w", directory.path(), grouped)).await;
    assert_eq!(means, Means::Cgroup);
    fixture.cluster.shutdown().await;
    for hierarchy in ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"] {
        let parent = std::path::Path::new(hierarchy).join(&group);
        if parent.exists() {
            // This fails if any task's cgroup remains.
            std::fs::remove_dir(parent).unwrap();
        }
    }
}

fn make_world_readable(directory: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o755)).unwrap();
}

async fn enforcement(fixture: &Fixture, program: &Program) -> InForce {
    let events = fixture.event_log.wait(program, "the program starts", |events| !events.is_empty()).await;
    let Said::Started { in_force, .. } = &events[0] else { panic!("{events:?}") };
    *in_force
}
