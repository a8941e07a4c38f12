//! Checks the options for `sbatch`, and derives the size and the time limit of a worker from them.
//!
//! `sbatch --verbose` prints the options in a normal form, so this module needs no parser for their syntax.

use std::time::Duration;

use phalanx::Resources;
use phalanx_base::sorted::SortedMap;

use crate::agent::provision::program;
use crate::config::SlurmOptions;

/// Makes Slurm stop the worker before it signals the items too.
pub(super) const SIGNAL: &str = "--signal=B:TERM@60";

/// How long before the end of a job that signal may arrive. According to sbatch(1), it can be 60 s early.
const SIGNAL_LEAD: Duration = Duration::from_secs(120);

/// The shortest job that can spare `SIGNAL_LEAD`.
const SIGNALLED_MIN: Duration = Duration::from_secs(10 * 60);

/// The time that a worker needs to join, and to leave before its limit.
const OVERHEAD: Duration = Duration::from_secs(45);

/// The options that Phalanx sets, or that would not result in one job with one worker.
const RESERVED: [&str; 9] =
    ["array", "error", "job-name", "output", "quiet", "requeue", "signal", "wait", "wrap"];

/// The known limits of an allocation.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Shape {
    pub(super) size: Resources,
    time: Option<Duration>,
    /// The partition's limit for a job without `--time`.
    default_time: Option<Duration>,
}

/// Why Slurm would not accept a job.
pub(super) enum Refusal {
    /// The user has as many jobs as a limit allows.
    AtLimit(String),
    Invalid(String),
}

/// Returns whether `sbatch` has failed only because the user, the account or the QOS has too many jobs.
pub(super) fn is_at_limit(sbatch: &program::Failure) -> bool {
    let output = sbatch.to_string();
    ["MaxSubmitJob", "GrpSubmitJob"].iter().any(|limit| output.contains(limit))
}

/// Returns whether a job is pending because of a limit that applies to each job, such as `QOSMaxWallDurationPerJobLimit`.
pub(super) fn exceeds_limit_per_job(code: &str) -> bool {
    code.contains("PerJob")
}

impl Shape {
    /// Asks Slurm what it would allocate. The error names the options.
    pub(super) async fn query(options: &SlurmOptions) -> Result<Self, Refusal> {
        let mut sbatch = super::command("sbatch");
        sbatch.args(["--test-only", "--verbose", "--nodes=1"]).args(&options.words).arg("--parsable");
        let shape = match program::run(sbatch, "#!/bin/sh\n").await {
            Ok(output) => Self::parse(
                &output.stderr,
                &partition_limits(&output.stderr, options).await.unwrap_or_default(),
            ),
            Err(verbose) => {
                // Without --verbose, the output has only the error.
                let mut sbatch = super::command("sbatch");
                sbatch.args(["--test-only", "--nodes=1"]).args(&options.words);
                let failure = program::run(sbatch, "#!/bin/sh\n").await.err().unwrap_or(verbose);
                if is_at_limit(&failure) {
                    return Err(Refusal::AtLimit(failure.to_string()));
                }
                Err(failure.to_string())
            }
        };
        shape.map_err(|problem| {
            Refusal::Invalid(format!("cannot use the Slurm options {:?}: {problem}", options.text))
        })
    }

    fn parse(output: &str, partition_limits: &str) -> Result<Self, String> {
        let lines = output.lines().filter_map(|line| line.strip_prefix("sbatch: ")?.split_once(" : "));
        let options: SortedMap<_, _> = lines.map(|(name, value)| (name.trim(), value.trim())).collect();
        if let Some(name) = RESERVED.iter().find(|name| options.contains_key(*name)) {
            return Err(format!(
                "remove --{name}, because Phalanx submits and tracks one job for each worker"
            ));
        }
        if options.get("nodes").is_some_and(|nodes| !["1", "1-1"].contains(nodes)) {
            return Err("remove --nodes, because each worker has a job on one node".to_owned());
        }
        if options.contains_key("test-only") && !options.contains_key("parsable") {
            return Err("the last option lacks its value, or a word is not an option".to_owned());
        }
        let cores =
            output.split_once(" processors on ").and_then(|it| it.0.rsplit(' ').next()?.parse::<u32>().ok());
        // Whole nodes differ in size.
        let cores = cores.filter(|_| !options.contains_key("exclusive"));
        let memory = |name| bytes(options.get(name)?);
        let memory = memory("mem").or_else(|| memory("mem-per-cpu")?.checked_mul(cores?.into()));
        let size = cores.map_or_else(Resources::new, |cores| Resources::new().cores(cores.into()));
        let size = memory.into_iter().fold(size, Resources::memory);
        let gpus = ["gres", "gpus", "gpus-per-node"]
            .into_iter()
            .find_map(|name| gpu_count(name, options.get(name)?));
        let size = gpus.into_iter().fold(size, |size, gpus| size.with("gpu", gpus.into()));

        let time = options.get("time").and_then(|time| duration(time));
        let is_exempt = ["qos", "reservation", "time-min"].iter().any(|name| options.contains_key(name))
            || options.get("partition").is_some_and(|names| names.contains(','));
        let (max, default) = partition_limits.split_once(' ').filter(|_| !is_exempt).unwrap_or_default();
        // Slurm accepts such a job, and keeps it pending for ever.
        if duration(max).is_some_and(|max| time > Some(max)) {
            return Err(format!(
                "--time exceeds the partition's limit of {max}; lower it, or give a --qos that allows it"
            ));
        }
        let default_time = duration(default).or(duration(max)).filter(|_| !options.contains_key("time"));
        Ok(Self { size, time, default_time })
    }

    /// Returns the time until `SIGNAL` may arrive, or `None` if the job should not request it.
    pub(super) fn time_before_signal(&self) -> Option<Duration> {
        self.time.filter(|time| *time >= SIGNALLED_MIN)?.checked_sub(SIGNAL_LEAD)
    }

    /// Returns the longest timeout of an item that a new worker accepts.
    pub(super) fn time_for_items(&self) -> Option<Duration> {
        Some(self.time_before_signal().or(self.time).or(self.default_time)?.saturating_sub(OVERHEAD))
    }
}

/// Returns the maximum and the default time of the partition that `sbatch --test-only` has chosen.
async fn partition_limits(output: &str, options: &SlurmOptions) -> Option<String> {
    let partition = output.rsplit_once(" in partition ")?.1.split_whitespace().next()?;
    let mut sinfo = super::command("sinfo");
    sinfo.args(["--noheader", "--format=%l %L", &format!("--partition={partition}")]);
    sinfo.args(options.clusters());
    program::run(sinfo, "").await.ok()?.complete_stdout().ok()?.lines().next_back().map(program::one_line)
}

/// Returns the number of GPUs in the value of an option, such as `gres:gpu:a100:2` or `a100:2`.
fn gpu_count(option: &str, value: &str) -> Option<u32> {
    let is_gpu = |request: &&str| option != "gres" || request.split([':', '/']).any(|word| word == "gpu");
    let request = value.split(',').find(is_gpu)?;
    Some(request.rsplit([':', '=']).next()?.parse().unwrap_or(1))
}

/// Parses an amount of memory. Zero requests all of a node's memory, which is unknown.
fn bytes(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let shift = match &text[number.len()..] {
        "" | "M" => 20,
        "G" => 30,
        "T" => 40,
        _ => return None,
    };
    number.parse::<u64>().ok().filter(|number| *number > 0)?.checked_mul(1 << shift)
}

/// Parses `[[DAYS-]HH:]MM:SS`.
fn duration(text: &str) -> Option<Duration> {
    let parts = text.rsplit([':', '-']).zip([1, 60, 60 * 60, 24 * 60 * 60]);
    parts.map(|(part, unit)| Some(Duration::from_secs(unit) * part.parse().ok()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &[(&str, &str)]) -> Result<Shape, String> {
        let lines = options.iter().map(|(name, value)| format!("sbatch: {name:20}: {value}\n"));
        let job =
            "sbatch: Job 7 to start at 2026-01-01T00:00:00 using 2 processors on nodes n1 in partition main";
        Shape::parse(&(String::from_iter(lines) + job), "2-00:00:00 30:00")
    }

    #[test]
    fn size_and_time_are_known_only_if_the_options_fix_them() {
        let shape = parse(&[("mem-per-cpu", "512"), ("time", "1-02:00:00")]).unwrap();
        assert_eq!(shape.size, Resources::new().cores(2.0).memory(1 << 30));
        assert_eq!(shape.time_before_signal(), Some(Duration::from_secs(26 * 3_600 - 120)));
        assert_eq!(parse(&[("time", "00:02:00")]).unwrap().time_before_signal(), None);
        assert_eq!(parse(&[]).unwrap().time_for_items(), Some(Duration::from_secs(30 * 60 - 45)));
        let shape = parse(&[("exclusive", "exclusive"), ("mem", "0?"), ("time", "UNLIMITED")]).unwrap();
        assert_eq!(shape, Shape { size: Resources::new(), time: None, default_time: None });
    }

    #[test]
    fn gpus_are_counted_in_every_notation() {
        for (option, value, gpus) in [
            ("gres", "gres:gpu:1", Some(1.0)),
            ("gres", "gres/tmp:5,gres/gpu:a100:2", Some(2.0)),
            ("gres", "gpu", Some(1.0)),
            ("gres", "gres:tmp:5", None),
            ("gpus", "a100:4", Some(4.0)),
        ] {
            assert_eq!(parse(&[(option, value)]).unwrap().size.get("gpu"), gpus, "{value}");
        }
    }

    #[test]
    fn conflicting_options_are_named() {
        assert!(parse(&[("array", "1-2")]).unwrap_err().contains("--array"));
        assert!(parse(&[("nodes", "2")]).unwrap_err().contains("--nodes"));
    }
}
