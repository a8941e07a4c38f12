//! Advice for the unknown keys of job files and batch files, including the usual keys of Nomad, Compose and
//! Kubernetes.

use phalanx_base::sorted::SharedSort;

use crate::forms::likely_meant;
use crate::forms::suggestion::plain_letters;

/// Keys with their tables, each with the words that users write instead. The words are in lower case and have no
/// separators.
pub(crate) type Synonyms = &'static [(&'static str, &'static str)];

pub(super) const JOB_SYNONYMS: Synonyms = &[
    ("name", "job id metadata containername"),
    ("count", "replicas instances scale parallelism"),
    ("where", "constraint constraints nodeselector selector datacenters nodepool placement"),
    ("prefer", "affinity affinities nodeaffinity preferences"),
    ("spread", "topologyspreadconstraints"),
    ("needs", "resources requests reservations"),
    ("needs.cores", "cpu cpus"),
    ("needs.gpu", "gpus device devices"),
    ("ports", "port network dynamicports expose containerport service"),
    ("artifacts", "artifact upload uploads files"),
    ("timeout", "activedeadlineseconds"),
    ("stop-grace", "killtimeout stopgraceperiod terminationgraceperiodseconds"),
    ("restart", "restartpolicy reschedule"),
    ("restart.when", "condition mode policy"),
    ("restart.restarts-max", "attempts maxattempts retries backofflimit"),
    ("restart.pause-initial", "delay backoff"),
    ("restart.pause-max", "maxdelay"),
    ("restart.window", "interval"),
    ("on-lost", "disconnect"),
    ("on-lost.replace-after", "lostafter maxclientdisconnect"),
    ("on-lost.stop-after", "stoponclientafter stopafterclientdisconnect"),
    ("update", "updateconfig strategy rollingupdate"),
    ("update.max-parallel", "parallelism maxunavailable"),
    ("update.healthy-after", "minhealthytime minreadyseconds monitor"),
    ("update.progress-deadline", "healthydeadline progressdeadlineseconds"),
    ("update.auto-revert", "failureaction autorollback rollback"),
    ("health", "healthcheck check checks livenessprobe readinessprobe startupprobe"),
    ("process", "task config group driver exec rawexec"),
    ("process.program", "command cmd entrypoint exec"),
    ("process.arguments", "args argv"),
    ("process.environment", "env"),
    ("process.directory", "cwd dir workdir workingdir"),
    ("process.memory", "mem memlimit memorymax limits"),
    ("process.cpu-percent", "cpu cpus"),
    ("process.processes", "pidslimit"),
    ("process.open-files", "nofile ulimit ulimits"),
    ("docker", "container containers services"),
    ("docker.image", ""),
    ("docker.command", "args arguments cmd program"),
    ("docker.environment", "env"),
    ("docker.directory", "cwd dir workdir workingdir"),
    ("docker.memory", "mem memlimit memorymax limits"),
    ("docker.cpu-percent", "cpu cpus"),
    ("docker.processes", "pidslimit"),
    ("docker.mounts", "volume volumes volumemounts tmpfs"),
    ("docker.ports", "expose publish containerport"),
    ("docker.network", "networkmode networks hostnetwork"),
    ("docker.pull", "pullpolicy imagepullpolicy forcepull"),
    ("docker.user", "runasuser"),
    ("docker.read-only", "readonlyrootfs readonlyrootfilesystem"),
    ("health.command", "test exec cmd args"),
    ("health.http", "httpget path url"),
    ("health.port", "tcp tcpsocket"),
    ("health.every", "interval period periodseconds"),
    ("health.timeout", "timeoutseconds"),
    ("health.failures-max", "retries failurethreshold"),
    ("health.start-period", "initialdelayseconds grace"),
];

pub(crate) const BATCH_SYNONYMS: Synonyms = &[
    ("command", "args arguments argv cmd program entrypoint run"),
    ("script", "shell bash"),
    ("params", "parameters config vars variables"),
    ("out-name", "output outputs"),
    ("temporary", "temp intermediate"),
    ("env", "environment"),
    ("cwd", "dir directory folder workdir workingdir"),
    ("range", "count replicas completions array"),
    ("max-running", "parallelism concurrency maxparallel jobs"),
    ("retries", "attempts backofflimit maxretries restart"),
    ("timeout", "activedeadlineseconds deadline"),
    ("where", "constraint constraints nodeselector selector"),
    ("cores", "cpu cpus"),
    ("memory", "mem memlimit"),
    ("needs", "resources requests"),
    ("upload", "volumes artifact artifacts files"),
    ("data", "dataset"),
    ("steps", "tasks stages services"),
    ("after", "dependson depends dependencies"),
    ("every", "schedule cron crons periodic interval"),
    ("tz", "timezone"),
    ("overlap", "concurrencypolicy prohibitoverlap"),
    ("missed", "startingdeadlineseconds catchup"),
    ("keep", "successfuljobshistorylimit failedjobshistorylimit"),
];

/// Returns what to write instead of the unknown `key` in `table`, which has the keys `known`. The top level's
/// name is empty.
pub(super) fn advice(key: &str, table: &str, known: &[&str], synonyms: Synonyms) -> String {
    if table.is_empty() && key == "Job" {
        return "Nomad's job format is not supported: start from `phalanx job init`".to_owned();
    }
    let word = plain_letters(key);
    let meanings = synonyms.iter().filter_map(|(path, words)| {
        let (table, name) = path.rsplit_once('.').unwrap_or(("", path));
        (plain_letters(name) == word || words.split_whitespace().any(|it| it == word))
            .then_some((table, name))
    });
    let (here, elsewhere): (Vec<_>, Vec<_>) = meanings.partition(|(other, _)| *other == table);
    let spelled = likely_meant(key, known.iter().copied());
    let exact = spelled.filter(|name| plain_letters(name) == word);
    let synonym = here.first().map(|(_, name)| *name);
    match (exact.or(synonym), elsewhere.first(), spelled) {
        (Some(name), ..) | (None, None, Some(name)) => format!("did you mean {name:?}?"),
        (None, Some(("", name)), _) => format!("did you mean {name:?} at the top, before the first table?"),
        (None, Some((table, name)), _) => format!("did you mean {name:?} in [{table}]?"),
        (None, None, None) if matches!(&*word, "periodic" | "cron" | "schedule" | "every") => {
            "a job runs continuously; for recurring work, see `phalanx schedule apply --help`".to_owned()
        }
        (None, None, None) => {
            let mut known = known.to_vec();
            known.shared_sort();
            known.dedup();
            format!("use one of {}", known.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_a_synonym_a_close_spelling_or_the_list_of_keys() {
        let known = ["program", "arguments", "keep", "memory", "open-files"];
        for (key, expected) in [
            ("args", r#"did you mean "arguments"?"#),
            ("working_dir", r#"did you mean "directory"?"#),
            ("openFiles", r#"did you mean "open-files"?"#),
            ("memroy", r#"did you mean "memory"?"#),
            ("image", r#"did you mean "image" in [docker]?"#),
            ("replicas", r#"did you mean "count" at the top, before the first table?"#),
            ("where", r#"did you mean "where" at the top, before the first table?"#),
            ("help", "use one of arguments, keep, memory, open-files, program"),
        ] {
            assert_eq!(advice(key, "process", &known, JOB_SYNONYMS), expected);
        }
    }
}
