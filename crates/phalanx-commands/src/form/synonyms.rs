//! The keys of other systems that users write in batch files by mistake.

use crate::text::Synonyms;

pub(super) const BATCH_SYNONYMS: Synonyms = &[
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
    ("after", "dependson dependencies"),
    ("every", "schedule cron crons periodic interval"),
    ("tz", "timezone"),
    ("overlap", "concurrencypolicy prohibitoverlap"),
    ("missed", "startingdeadlineseconds catchup"),
    ("keep", "successfuljobshistorylimit failedjobshistorylimit"),
];
