//! The ground truth that the tasks of the jobs workload record, and the checks against it. Does no I/O.

use serde::Deserialize;

/// One process that a job started.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Run {
    pub(super) job: String,
    pub(super) instance: String,
    pub(super) attempt: u64,
    pub(super) node: String,
    pub(super) pid: u32,
    /// Whether the process reached its successful end.
    pub(super) succeeded: bool,
}

/// An instance of a job, as `job describe` reports it.
#[derive(Debug, Deserialize)]
pub(super) struct Instance {
    instance: String,
    state: String,
    node: Option<String>,
}

/// Parses the ground truth. A task appends one JSON line when it starts, and another when it succeeds.
pub(super) fn parse(text: &str) -> Result<Vec<Run>, String> {
    let mut runs: Vec<Run> = Vec::new();
    for line in text.lines() {
        let run: Run =
            serde_json::from_str(line).map_err(|error| format!("cannot parse {line:?}: {error}"))?;
        match runs.iter_mut().rfind(|start| run.succeeded && start.pid == run.pid) {
            Some(start) => *start = run,
            None => runs.push(run),
        }
    }
    Ok(runs)
}

/// Checks that each of a service's `count` instances has one live process, on the reported worker.
pub(super) fn check_service(count: usize, live: &[&Run], reported: &[Instance]) -> Result<(), String> {
    let is_accurate = |record: &Instance| {
        let name = record.instance.trim_matches(['[', ']']);
        record.state == "running"
            && live.iter().any(|run| run.instance == name && record.node.as_ref() == Some(&run.node))
    };
    if live.len() == count && reported.len() == count && reported.iter().all(is_accurate) {
        return Ok(());
    }
    Err(format!("{count} instances are required, {reported:?} are reported, and {live:?} are alive"))
}

/// Checks the runs of a job with one instance and `when = "never"` against its reported status.
pub(super) fn check_run_once(
    runs: &[&Run],
    status: Option<&str>,
    is_acknowledged: bool,
) -> Result<(), String> {
    let promise = if runs.len() > 1 {
        "a job that never restarts runs each instance at most once"
    } else if status == Some("complete") && !runs.iter().any(|run| run.succeeded) {
        "a reported success really ran"
    } else if status.is_none() && (is_acknowledged || !runs.is_empty()) {
        "a job that was acknowledged or has started survives every fault"
    } else {
        return Ok(());
    };
    Err(format!(
        "violated \"{promise}\": the status is {}, and the runs are {runs:?}",
        status.unwrap_or("missing")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the runs of instance 0 on `w1`, from lines with these PIDs and success flags.
    fn runs(lines: &[(u32, bool)]) -> Vec<Run> {
        let line = |(pid, succeeded): &(u32, bool)| {
            format!(
                r#"{{"job":"a","instance":"0","attempt":1,"node":"w1","pid":{pid},"succeeded":{succeeded}}}"#
            )
        };
        parse(&lines.iter().map(line).collect::<Vec<_>>().join("\n")).unwrap()
    }

    fn check(lines: &[(u32, bool)], status: Option<&str>, is_acknowledged: bool) -> Result<(), String> {
        check_run_once(&runs(lines).iter().collect::<Vec<_>>(), status, is_acknowledged)
    }

    #[test]
    fn duplicate_run_is_rejected() {
        assert_eq!(check(&[(7, false), (7, true)], Some("complete"), true), Ok(()));
        let twice = [(7, false), (8, false), (8, true)];
        assert!(check(&twice, Some("complete"), false).unwrap_err().contains("at most once"));
    }

    #[test]
    fn false_success_and_lost_job_are_rejected() {
        assert!(check(&[], Some("complete"), false).unwrap_err().contains("really ran"));
        assert!(check(&[(7, false)], Some("complete"), true).unwrap_err().contains("really ran"));
        assert_eq!(check(&[(7, false)], Some("failed"), true), Ok(()));
        assert!(check(&[], None, true).unwrap_err().contains("survives"));
        assert!(check(&[(7, false)], None, false).unwrap_err().contains("survives"));
        assert_eq!(check(&[], None, false), Ok(()));
    }

    #[test]
    fn service_needs_exactly_the_reported_processes() {
        let runs = runs(&[(7, false), (8, false)]);
        let on = |node: &str| {
            [Instance { instance: "[0]".into(), state: "running".into(), node: Some(node.into()) }]
        };
        assert_eq!(check_service(1, &[&runs[0]], &on("w1")), Ok(()));
        assert!(check_service(1, &[&runs[0]], &on("w2")).is_err());
        assert!(check_service(1, &[&runs[0], &runs[1]], &on("w1")).is_err());
        assert!(check_service(1, &[], &on("w1")).is_err());
    }
}
