//! The keys of Nomad, Compose and Kubernetes that users write in job files by mistake.

use phalanx_commands::text::Synonyms;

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

#[cfg(test)]
mod tests {
    use phalanx_commands::text::advice;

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
