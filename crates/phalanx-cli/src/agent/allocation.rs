//! Detects the Slurm allocation in which this process runs.

use std::process::{Command, Stdio};
use std::time::Duration;

use phalanx::{SystemWallClock, WallClock};
use tokio::time::{sleep, timeout};

/// The time that Slurm may take to signal all processes of a job on one machine.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Returns how long this node must hold the result of an item.
pub(super) fn result_delay() -> Duration {
    number("SLURM_JOB_ID").map_or(Duration::ZERO, |_| SIGNAL_SPREAD)
}

/// Returns the time until the allocation ends, if there is one with a known limit.
pub(super) async fn time_left() -> Option<Duration> {
    let queried = query(number("SLURM_JOB_ID")?).await;
    if queried.as_deref() == Some("UNLIMITED") {
        return None;
    }
    let at_start = || Some(number("SLURM_JOB_END_TIME")?.saturating_sub(SystemWallClock.unix_ms() / 1_000));
    let left = queried.as_deref().and_then(seconds).or_else(at_start);
    if left.is_none() {
        tracing::warn!("squeue does not report the allocation's time limit, so only --time-limit applies");
    }
    left.map(Duration::from_secs)
}

async fn query(job: u64) -> Option<String> {
    let mut command = Command::new("squeue");
    command.args(["-h", "-j", &job.to_string(), "-o", "%A %L"]);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().ok()?;
    let exited = async {
        while matches!(child.try_wait(), Ok(None)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(QUERY_TIMEOUT, exited).await.is_err() {
        let _ = child.kill().and_then(|()| child.wait());
        return None;
    }
    // One task of a job array has the ID of the whole array, for which all tasks are listed.
    let (output, prefix) = (std::io::read_to_string(child.stdout?).ok()?, format!("{job} "));
    output.lines().find_map(|line| Some(line.strip_prefix(&prefix)?.trim().to_owned()))
}

/// Parses `[[DAYS-]HOURS:]MINUTES:SECONDS`.
fn seconds(text: &str) -> Option<u64> {
    let parts = text.rsplit([':', '-']).zip([1, 60, 3_600, 86_400]);
    parts.map(|(part, unit)| Some(u64::from(part.parse::<u32>().ok()?) * unit)).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn remaining_time_is_parsed() {
        let parsed = ["0:59", "1:00:01", "2-00:01:00", "INVALID", ""].map(super::seconds);
        assert_eq!(parsed, [Some(59), Some(3_601), Some(172_860), None, None]);
    }
}
