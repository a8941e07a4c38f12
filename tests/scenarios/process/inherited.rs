//! A program starts with a clean signal state and only the standard file descriptors, however the worker was
//! started.

use phalanx_drivers::process::{Exit, run};
use test_kit::TestDirectory;
use tests::{first, soon};

use super::fixture::{Fixture, policy_with_wrapper, shell};
use super::worker_process::WorkerProcess;

/// A script that runs its arguments with signals ignored and blocked, like `nohup`, and with a leaked file
/// descriptor.
const LEAKY_LAUNCHER: &str = "exec 9</dev/null; exec env --ignore-signal=HUP,INT,QUIT,PIPE,CHLD \
     --block-signal=TERM,USR1 -- \"$0\" \"$@\"";

/// The mask of signals 32 and 33, which the C library reserves and a program cannot reset.
const LIBC_SIGNALS: u64 = 0b11 << 31;

#[tokio::test(flavor = "multi_thread")]
async fn programs_inherit_no_signal_state_or_descriptors() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("inherited-c", directory.path().to_owned(), []).await;
    let _worker = WorkerProcess::start_with_script(
        LEAKY_LAUNCHER,
        &fixture,
        "inherited-w",
        directory.path(),
        "keep",
        None,
    );
    let handle = fixture.worker("inherited-w");
    // The shell opens no files, so any extra descriptor was inherited. Descriptor 3 is the directory that
    // `ls` reads.
    let script = "exec sh -c 'grep -E \"Sig(Blk|Ign)\" /proc/self/status; ls /proc/self/fd'";
    for program in [shell(script), shell(script).keep()] {
        let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
        let finished = soon("the program ends", program.finished()).await.unwrap();
        assert_eq!(finished.exit, Exit::Code(0), "{finished:?}");
        for line in &finished.last_lines[..2] {
            let signals = u64::from_str_radix(line.split('\t').next_back().unwrap(), 16).unwrap();
            assert_eq!(signals & !LIBC_SIGNALS, 0, "{finished:?}");
        }
        assert_eq!(finished.last_lines[2..], ["0", "1", "2", "3"], "{finished:?}");
    }
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_status_is_reported_if_the_supervisor_inherits_an_ignored_sigchld() {
    let directory = TestDirectory::new();
    let policy = policy_with_wrapper(directory.path(), r#"exec env --ignore-signal=CHLD "$@""#);
    let fixture = Fixture::start("sigchld-c", directory.path().to_owned(), [("sigchld-w", policy)]).await;
    let program = fixture.shell("sigchld-w", "exit 3").await;
    assert_eq!(soon("the program ends", program.finished()).await.unwrap().exit, Exit::Code(3));
    fixture.cluster.shutdown().await;
}

/// A script that runs its arguments with a controlling terminal.
const TERMINAL_LAUNCHER: &str = r#"exec python3 -c '
import os, sys
os.setpgid(0, os.getpgid(os.getppid()))
os.setsid()
master, slave = os.openpty()
os.set_inheritable(master, True)
os.open(os.ttyname(slave), os.O_RDWR)
os.open("/dev/tty", os.O_RDWR)
os.execv(sys.argv[1], sys.argv[1:])
' "$0" "$@""#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: python3"]
async fn programs_cannot_open_the_workers_terminal() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("tty-c", directory.path().to_owned(), []).await;
    let _worker = WorkerProcess::start_with_script(
        TERMINAL_LAUNCHER,
        &fixture,
        "tty-w",
        directory.path(),
        "kill",
        None,
    );
    let (handle, script) = (fixture.worker("tty-w"), "true </dev/tty || exit 7");
    for (program, code) in [(shell(script), 7), (shell(script).terminal(24, 80), 0)] {
        let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
        assert_eq!(soon("the program ends", program.finished()).await.unwrap().exit, Exit::Code(code));
    }
    fixture.cluster.shutdown().await;
}

/// A supervisor forks its launcher, unless it already has a second thread.
#[tokio::test(flavor = "multi_thread")]
async fn forked_and_spawned_programs_lead_a_group_and_have_only_the_standard_streams() {
    let directory = TestDirectory::new();
    let workers = [("forked", r#"exec "$@""#), ("spawned", r#"exec env EARLY_THREAD=1 "$@""#)]
        .map(|(name, script)| (name, policy_with_wrapper(&directory.path().join(name), script)));
    let fixture = Box::pin(Fixture::start("launcher-c", directory.path().to_owned(), workers)).await;
    let script = "read pid _ _ _ group _ </proc/$$/stat; [ $pid = $group ] && ls -1 /proc/self/fd >&2";
    for worker in ["forked", "spawned"] {
        for program in [shell(script), shell(script).terminal(24, 80)] {
            let program = fixture.run(worker, program).await;
            let finished = soon("the program ends", program.finished()).await.unwrap();
            let descriptors: Vec<_> = finished.last_lines.iter().map(|line| line.trim()).collect();
            assert_eq!(descriptors, ["0", "1", "2", "3"], "{worker}: {finished:?}");
        }
    }
    fixture.cluster.shutdown().await;
}
