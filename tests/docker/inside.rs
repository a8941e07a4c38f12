//! Running commands in a container, and reading its resource usage.

use std::time::Duration;

use phalanx::CallError;
use phalanx_drivers::docker::{DockerError, EXEC_OUTPUT_BYTES_MAX, Exec};
use tests::soon;

use crate::docker::fixture::{Fixture, IGNORES_SIGTERM, shell};

fn command(script: &str) -> Exec {
    Exec { command: ["sh", "-c", script].map(str::to_owned).into(), ..Exec::default() }
}

/// Parses the usage in the `USAGE / LIMIT` column of `docker stats`. Each side has its own unit.
fn usage_bytes(column: &str) -> Option<f64> {
    let usage = column.split_once('/')?.0.trim();
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
    let (number, factor) =
        units.iter().find_map(|(unit, factor)| Some((usage.strip_suffix(unit)?, *factor)))?;
    Some(number.parse::<f64>().ok()? * f64::from(factor))
}

#[test]
#[ignore = "needs: docker"]
fn usage_is_parsed_in_its_own_unit() {
    assert_eq!(usage_bytes("512KiB / 64MiB\n"), Some(524_288.0));
    assert_eq!(usage_bytes("1.5MiB / 64MiB"), Some(1_572_864.0));
    assert_eq!(usage_bytes("0B / 2GiB"), Some(0.0));
    assert_eq!(usage_bytes("-- / --"), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn exec_and_stats_work_on_a_running_container() {
    let fixture = Fixture::start_with(|policy| policy.allow_exec()).await;
    let limits = phalanx_drivers::docker::Limits { memory_bytes: Some(64 << 20), ..Default::default() };
    let container = fixture.run(shell(IGNORES_SIGTERM).limits(limits)).await;
    fixture.ready(&container).await;

    let mut exec = command("echo $A; pwd; id -u; echo oops >&2; exit 3");
    exec.environment.insert("A".to_owned(), "given".to_owned());
    (exec.folder, exec.user) = (Some("/work".to_owned()), Some("7".to_owned()));
    let output = soon("the command exits", container.exec(exec)).await.unwrap();
    assert_eq!((output.exit_code, output.is_cut), (3, false));
    assert_eq!((&output.stdout[..], &output.stderr[..]), (&b"given\n/work\n7\n"[..], &b"oops\n"[..]));

    let output =
        soon("the command with truncated output exits", container.exec(command("head -c 1000000 /dev/zero")))
            .await
            .unwrap();
    assert_eq!((output.exit_code, output.is_cut, output.stdout.len()), (0, true, EXEC_OUTPUT_BYTES_MAX));
    let output = soon("the command exits", container.exec(command("kill -0 1; echo $?"))).await.unwrap();
    assert_eq!(&output.stdout[..], b"0\n", "the command should see the container's PID 1");

    let stats = soon("the stats arrive", container.stats()).await.unwrap();
    assert!(stats.cpu_ns > 0 && stats.processes > 0, "{stats:?}");
    assert!((1..=64 << 20).contains(&stats.memory_bytes) && stats.memory_bytes_max == 64 << 20, "{stats:?}");
    let (worker, tasks) = (fixture.worker(), [container.task().id().clone()]);
    let measured = async || worker.task_usage(&tasks).await.unwrap().into_values().next();
    let usage =
        test_kit::poll_async(Duration::from_secs(60), "the task is measured", measured).await.unwrap();
    assert!((1..=64 << 20).contains(&usage.memory_bytes), "{usage:?}");

    // The page cache must not count as used memory, so that the value matches `docker stats`.
    let writes = command("head -c 30000000 /dev/zero > /tmp/file");
    assert_eq!(soon("the file is written", container.exec(writes)).await.unwrap().exit_code, 0);
    let ours = soon("the stats arrive", container.stats()).await.unwrap().memory_bytes;
    let shown = fixture.daemon.docker(&["stats", "--no-stream", "--format", "{{.MemUsage}}"]);
    let theirs = usage_bytes(&shown).expect(&shown);
    assert!((ours as f64 - theirs).abs() < 4_000_000.0, "{ours} bytes, but docker reports {shown}");

    container.signal(9).await.unwrap();
    soon("the container exits", container.finished()).await.unwrap();
    let not_running = CallError::Failed(DockerError::NotRunning);
    assert_eq!(container.exec(command("true")).await, Err(not_running.clone()));
    assert_eq!(container.stats().await, Err(not_running));
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn exec_is_refused_unless_the_policy_allows_it() {
    let fixture = Fixture::start().await;
    let container = fixture.shell(IGNORES_SIGTERM).await;
    fixture.ready(&container).await;
    let error = container.exec(command("true")).await.unwrap_err();
    assert!(matches!(&error, CallError::Failed(DockerError::Refused(_))), "{error:?}");
    container.signal(9).await.unwrap();
    soon("the container exits", container.finished()).await.unwrap();
    fixture.shutdown().await;
}
