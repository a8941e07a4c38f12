//! `cargo xtask nemesis`: injects faults into a cluster of real processes, and checks its guarantees.
//!
//! The task runs itself again inside a `sandbox`. There it starts a `cluster`, applies the faults of a
//! `schedule` while a `workload` runs, and lets the workload check the outcome. The `batch` workload
//! injects its own faults instead.

mod batch;
mod cluster;
mod history;
mod jobs;
mod registers;
mod sandbox;
mod schedule;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use crate::Workspace;
pub(crate) use cluster::check_voters;
use cluster::{Cluster, now};
pub(crate) use sandbox::missing_prerequisite;
use schedule::{Episode, Fault};
use workload::Workload;

/// The delay between two steps of the workload.
const STEP_INTERVAL: Duration = Duration::from_millis(250);

/// The name of the workload that has no random schedule.
const BATCH: &str = "batch";

/// The command-line options of `cargo xtask nemesis`.
#[derive(Debug, PartialEq, Eq)]
struct Options {
    seed: u64,
    /// The length of the period in which faults are injected.
    seconds: u32,
    workload: String,
    /// The number of files that the batch workload compresses.
    items: usize,
    /// The path of a prebuilt `phalanx` executable, if there is one.
    program: Option<PathBuf>,
}

/// Runs the task.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let options = parse(arguments)?;
    let workload = (options.workload != BATCH).then(|| workload(&options)).transpose()?;
    if let (Some(directory), Some(program)) = (sandbox::directory(), &options.program) {
        let Some(mut workload) = workload else {
            let mut cluster = Cluster::start(program, &directory, &batch::WORKERS)?;
            let outcome = cluster.wait_for_voters().and_then(|()| batch::run(&mut cluster, options.items));
            println!("passed: {}", cluster.check_agents().and(outcome)?);
            return Ok(ExitCode::SUCCESS);
        };
        let episodes = schedule::generate(options.seed, options.seconds);
        let Options { seed, seconds, workload: name, .. } = &options;
        println!("workload {name}, seed {seed}, {seconds} s of faults");
        let summary = round(program, &directory, &episodes, workload.as_mut()).map_err(|error| {
            let schedule: String = episodes.iter().map(|episode| format!("{episode}\n")).collect();
            format!(
                "seed {seed}: {error}\nschedule:\n{schedule}\
                 repeat it with `cargo xtask nemesis --seed {seed} --seconds {seconds} --workload {name}`"
            )
        })?;
        println!("seed {seed} passed: {summary}");
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(reason) = missing_prerequisite() {
        return Err(reason.to_owned());
    }
    let program = match options.program {
        Some(path) => {
            path.canonicalize().map_err(|error| format!("cannot find {}: {error}", path.display()))?
        }
        None => crate::cargo::build_program(&Workspace::load()?)?,
    };
    sandbox::run(arguments, &program)
}

/// Returns the workload that `--workload` names.
fn workload(options: &Options) -> Result<Box<dyn Workload>, String> {
    let duration = Duration::from_secs(options.seconds.into());
    match options.workload.as_str() {
        "jobs" => Ok(Box::new(jobs::Jobs::new(duration))),
        "registers" => Ok(Box::new(registers::Registers::new(duration))),
        unknown => Err(format!("unknown workload {unknown:?}; see `cargo xtask help`")),
    }
}

/// Runs a workload on a new cluster under the given faults, and returns the workload's summary.
fn round(
    program: &Path,
    directory: &Path,
    episodes: &[Episode],
    workload: &mut dyn Workload,
) -> Result<String, String> {
    let mut cluster = Cluster::start(program, directory, &schedule::WORKERS)?;
    cluster.wait_for_voters()?;
    workload.prepare(&cluster)?;
    let mut run_for = |cluster: &mut Cluster, seconds: u32, fault: Option<&Fault>| {
        // Each phase gets its full length, so a busy machine stretches the schedule but skips nothing.
        let end = now() + Duration::from_secs(seconds.into());
        loop {
            workload.step(cluster, fault)?;
            cluster.check_agents()?;
            if now() >= end {
                return Ok::<(), String>(());
            }
            std::thread::sleep(STEP_INTERVAL);
        }
    };
    let mut previous_end = 0;
    for episode in episodes {
        run_for(&mut cluster, episode.start - previous_end, None)?;
        println!("{episode}");
        cluster.inject(&episode.fault)?;
        run_for(&mut cluster, episode.end - episode.start, Some(&episode.fault))?;
        cluster.heal(&episode.fault)?;
        previous_end = episode.end;
    }
    println!("all faults have ended; waiting for the cluster to recover");
    let outcome = cluster.wait_until_ready().and_then(|()| workload.check(&cluster));
    // A crashed agent is the more useful diagnosis, because it also makes the other checks fail.
    cluster.check_agents().and(outcome)
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let mut options =
        Options { seed: 1, seconds: 20, workload: "jobs".to_owned(), items: 2_000, program: None };
    let mut arguments = arguments.iter();
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{flag} needs a value; see `cargo xtask help`"));
        let not_a_number = |error| format!("{flag} needs a whole number: {error}");
        match flag.as_str() {
            "--seed" => options.seed = value()?.parse().map_err(not_a_number)?,
            "--seconds" => options.seconds = value()?.parse().map_err(not_a_number)?,
            "--workload" => options.workload = value()?.clone(),
            "--items" => options.items = value()?.parse().map_err(not_a_number)?,
            "--program" => options.program = Some(value()?.into()),
            _ => return Err(format!("unknown argument {flag:?} for nemesis; see `cargo xtask help`")),
        }
    }
    if !schedule::SECONDS.contains(&options.seconds) {
        return Err(format!("--seconds must be in the range {:?}", schedule::SECONDS));
    }
    if options.items < 100 {
        return Err("--items must be at least 100, so that every fault meets running items".to_owned());
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_arguments_are_rejected() {
        let parsed = |line: &str| parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(
            parsed("--seed 7 --seconds 60").map(|options| (options.seed, options.seconds)),
            Ok((7, 60))
        );
        for line in ["--seed", "--seed x", "--seconds 0", "--items 0", "jobs"] {
            assert!(parsed(line).is_err(), "{line}");
        }
        assert!(workload(&parsed("--workload none").unwrap()).is_err());
    }
}
