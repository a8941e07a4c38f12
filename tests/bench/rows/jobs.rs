//! The cost of supervising jobs: per task as a job grows, and while idle as the cluster grows.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use tokio::time::Instant;

use crate::Failure;
use crate::arguments::Arguments;
use crate::peers::Supervisors;
use crate::report::{Bar, Row, Unit};

const WORKERS: usize = 20;
const SMALL_JOB: u32 = 500;
const LARGE_JOB: u32 = 5_000;

/// How long to wait for the activity of joining workers to end.
const SETTLE: Duration = Duration::from_secs(5);

/// How long the idle clusters are observed in each round.
const IDLE: Duration = Duration::from_secs(8);

/// Measures a control node's CPU time to start and stop one task of a job.
pub(super) fn supervise_tasks(arguments: &Arguments) -> Vec<Row> {
    let (cpu, cpu_bar) = ("supervise_tasks/cpu", Bar::ValueMax(1_000.0));
    let (growth, growth_bar) = ("supervise_tasks/growth", Bar::RatioMax(1.2));
    let (unit, peer) = (Unit::Microseconds, "500 tasks");
    match task_rounds(arguments.rounds) {
        Ok(rounds) => vec![
            Row::absolute(cpu, unit, cpu_bar, &rounds.iter().map(|(large, _)| *large).collect::<Vec<_>>()),
            Row::compared(growth, peer, unit, growth_bar, &rounds),
        ],
        Err(error) => vec![
            Row::missing(cpu, "", unit, cpu_bar, &error.to_string()),
            Row::missing(growth, peer, unit, growth_bar, &error.to_string()),
        ],
    }
}

/// Returns each round's CPU microseconds per task of the large and of the small job.
fn task_rounds(rounds: usize) -> Result<Vec<(f64, f64)>, Failure> {
    let directory = tempfile::tempdir()?;
    let mut cluster = Supervisors::start(1, directory.path())?;
    cluster.attach(WORKERS)?;
    let mut per_task = |count| {
        let before = cluster.cpu_us();
        cluster.run_job(count)?;
        cluster.remove_job()?;
        Ok::<_, Failure>((cluster.cpu_us() - before) / f64::from(count))
    };
    per_task(SMALL_JOB)?;
    (0..rounds).map(|_| Ok((per_task(LARGE_JOB)?, per_task(SMALL_JOB)?))).collect()
}

/// Measures the CPU use of three idle control nodes with one job, at 10,000 workers against 1,000.
pub(super) fn supervise_idle(arguments: &Arguments) -> Vec<Row> {
    let (name, peer, unit, bar) =
        ("supervise_idle", "1,000 workers", Unit::PercentOfACore, Bar::RatioMax(1.2));
    vec![match idle_rounds(arguments.rounds) {
        Ok(rounds) => Row::compared(name, peer, unit, bar, &rounds),
        Err(error) => Row::missing(name, peer, unit, bar, &error.to_string()),
    }]
}

/// Observes both clusters at the same time, so that a disturbance affects both.
fn idle_rounds(rounds: usize) -> Result<Vec<(f64, f64)>, Failure> {
    let directories = (tempfile::tempdir()?, tempfile::tempdir()?);
    let large = idle_cluster(10_000, directories.0.path())?;
    let small = idle_cluster(1_000, directories.1.path())?;
    sleep(SETTLE);
    let round = |_| {
        let (begin, before) = (Instant::now(), (large.cpu_us(), small.cpu_us()));
        sleep(IDLE);
        let percent = |cpu_us: f64| cpu_us / begin.elapsed().as_secs_f64() / 1e4;
        (percent(large.cpu_us() - before.0), percent(small.cpu_us() - before.1))
    };
    Ok((0..rounds).map(round).collect())
}

fn idle_cluster(workers: usize, directory: &Path) -> Result<Supervisors, Failure> {
    let mut cluster = Supervisors::start(3, directory)?;
    cluster.attach(workers)?;
    cluster.run_job(3)?;
    Ok(cluster)
}
