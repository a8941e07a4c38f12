//! The protocol between the benchmark and its child processes. Orders and results are lines of
//! space-separated fields, which the Erlang baseline also parses.

use std::fmt;
use std::str::FromStr;

use crate::Failure;

/// A workload that the benchmark asks a child process to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Order {
    /// Runs concurrent callers. Each makes its next call as soon as its previous call returns.
    Calls {
        /// The number of concurrent callers.
        concurrency: usize,
        /// The size of each request and response.
        bytes: usize,
        /// How long to make calls.
        duration_ms: u64,
    },
    /// Concurrent callers each repeat a cycle: start a task, wait for its last event and stop it.
    Cycles {
        /// The number of concurrent callers.
        concurrency: usize,
        /// The number of events that each task emits.
        events: u64,
        /// How long to run cycles.
        duration_ms: u64,
    },
    /// Concurrent callers share a number of operations on tasks.
    Sessions {
        /// The name of the operation.
        operation: String,
        /// The total number of operations.
        count: usize,
    },
    /// The worker runs programs one after another.
    Starts {
        /// The number of programs to run.
        count: usize,
    },
    /// Transfers data from memory to memory at full speed.
    Bulk {
        /// The size of the transfer.
        bytes: u64,
    },
    /// Makes one call per millisecond during a bulk transfer to the same server.
    CallsDuringBulk {
        /// The size of the transfer.
        bytes: u64,
        /// How long to make calls.
        duration_ms: u64,
    },
    /// Makes one call per millisecond, cycling through the workers.
    Sweep {
        /// The number of workers to cycle through.
        workers: usize,
        /// How long to make calls.
        duration_ms: u64,
    },
    /// Loads the first page of the dashboard's node list repeatedly, at intervals of just over a second.
    Pages {
        /// How long to keep loading the page.
        duration_ms: u64,
    },
    /// Watches the first page of the dashboard's node list for changes.
    Watch {
        /// How long to watch the page.
        duration_ms: u64,
    },
    /// Starts workers and waits until they are ready.
    Attach {
        /// The number of workers to start.
        count: usize,
        /// The number in the first worker's name.
        from: usize,
    },
    /// Waits until every worker has an owner other than `lost`.
    Rehome {
        /// The name of the control node that was killed.
        lost: String,
    },
    /// Waits until a control node owns `count` workers.
    Taken {
        /// The number of workers to wait for.
        count: usize,
        /// The name of the control node.
        by: String,
    },
    /// Creates a job and waits until all of its instances run.
    Job {
        /// The number of instances.
        count: u32,
    },
    /// Runs a batch of items that sleep. The maximum latency is the time until `slots` items have started.
    Items {
        /// The number of items.
        count: usize,
        /// The number of items that the workers can run at once.
        slots: usize,
        /// How long an item sleeps.
        duration_ms: u64,
    },
    /// Removes the last job and waits until it is gone.
    RemoveJob,
    /// MQTT publishers send messages to subscribers, at full speed or at a fixed rate.
    Messages {
        /// The number of messages that a publisher sends in one write.
        batch: u32,
        /// The maximum number of batches in flight per publisher.
        batches: u32,
        /// The number of batches per second across all publishers, or 0 for no limit.
        per_second: u32,
        /// How long to publish.
        duration_ms: u64,
    },
    /// Sends a directory as one transfer.
    PutDirectory {
        /// The source directory.
        from: String,
        /// The destination, relative to the worker's root.
        to: String,
    },
    /// Sends each file of a directory as a separate transfer, one at a time.
    PutEach {
        /// The source directory.
        from: String,
        /// The destination directory, relative to the worker's root directory for file transfers.
        to: String,
    },
    /// Stores each file of a directory as a replicated object.
    PutObjects {
        /// The source directory.
        from: String,
        /// The prefix of the object names.
        to: String,
    },
    /// Concurrent writers append records. Each writer waits for one append to finish before it starts the
    /// next.
    Records {
        /// The number of concurrent writers.
        concurrency: usize,
        /// The size of a record.
        bytes: usize,
        /// How long to append records.
        duration_ms: u64,
    },
    /// Sends a directory to several workers.
    FanOut {
        /// The source directory.
        from: String,
        /// The destination, relative to each worker's root.
        to: String,
    },
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Calls { concurrency, bytes, duration_ms } => {
                write!(f, "calls {concurrency} {bytes} {duration_ms}")
            }
            Self::Cycles { concurrency, events, duration_ms } => {
                write!(f, "cycles {concurrency} {events} {duration_ms}")
            }
            Self::Sessions { operation, count } => write!(f, "sessions {operation} {count}"),
            Self::Starts { count } => write!(f, "starts {count}"),
            Self::Bulk { bytes } => write!(f, "bulk {bytes}"),
            Self::CallsDuringBulk { bytes, duration_ms } => {
                write!(f, "beside {bytes} {duration_ms}")
            }
            Self::Sweep { workers, duration_ms } => write!(f, "sweep {workers} {duration_ms}"),
            Self::Pages { duration_ms } => write!(f, "pages {duration_ms}"),
            Self::Watch { duration_ms } => write!(f, "look {duration_ms}"),
            Self::Attach { count, from } => write!(f, "attach {count} {from}"),
            Self::Rehome { lost } => write!(f, "rehome {lost}"),
            Self::Taken { count, by } => write!(f, "taken {count} {by}"),
            Self::Job { count } => write!(f, "job {count}"),
            Self::Items { count, slots, duration_ms } => write!(f, "items {count} {slots} {duration_ms}"),
            Self::RemoveJob => f.write_str("remove-job"),
            Self::Messages { batch, batches, per_second, duration_ms } => {
                write!(f, "messages {batch} {batches} {per_second} {duration_ms}")
            }
            Self::PutDirectory { from, to } => write!(f, "put-folder {from} {to}"),
            Self::PutEach { from, to } => write!(f, "put-each {from} {to}"),
            Self::PutObjects { from, to } => write!(f, "put-objects {from} {to}"),
            Self::Records { concurrency, bytes, duration_ms } => {
                write!(f, "records {concurrency} {bytes} {duration_ms}")
            }
            Self::FanOut { from, to } => write!(f, "fan-out {from} {to}"),
        }
    }
}

impl FromStr for Order {
    type Err = Failure;

    fn from_str(line: &str) -> Result<Self, Failure> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        Ok(match fields.as_slice() {
            ["calls", concurrency, bytes, duration_ms] => Self::Calls {
                concurrency: concurrency.parse()?,
                bytes: bytes.parse()?,
                duration_ms: duration_ms.parse()?,
            },
            ["cycles", concurrency, events, duration_ms] => Self::Cycles {
                concurrency: concurrency.parse()?,
                events: events.parse()?,
                duration_ms: duration_ms.parse()?,
            },
            ["sessions", operation, count] => {
                Self::Sessions { operation: (*operation).to_owned(), count: count.parse()? }
            }
            ["starts", count] => Self::Starts { count: count.parse()? },
            ["bulk", bytes] => Self::Bulk { bytes: bytes.parse()? },
            ["beside", bytes, duration_ms] => {
                Self::CallsDuringBulk { bytes: bytes.parse()?, duration_ms: duration_ms.parse()? }
            }
            ["sweep", workers, duration_ms] => {
                Self::Sweep { workers: workers.parse()?, duration_ms: duration_ms.parse()? }
            }
            ["pages", duration_ms] => Self::Pages { duration_ms: duration_ms.parse()? },
            ["look", duration_ms] => Self::Watch { duration_ms: duration_ms.parse()? },
            ["attach", count, from] => Self::Attach { count: count.parse()?, from: from.parse()? },
            ["rehome", lost] => Self::Rehome { lost: (*lost).to_owned() },
            ["taken", count, by] => Self::Taken { count: count.parse()?, by: (*by).to_owned() },
            ["job", count] => Self::Job { count: count.parse()? },
            ["items", count, slots, duration_ms] => Self::Items {
                count: count.parse()?,
                slots: slots.parse()?,
                duration_ms: duration_ms.parse()?,
            },
            ["remove-job"] => Self::RemoveJob,
            ["messages", batch, batches, per_second, duration_ms] => Self::Messages {
                batch: batch.parse()?,
                batches: batches.parse()?,
                per_second: per_second.parse()?,
                duration_ms: duration_ms.parse()?,
            },
            ["put-folder", from, to] => Self::PutDirectory { from: (*from).to_owned(), to: (*to).to_owned() },
            ["put-each", from, to] => Self::PutEach { from: (*from).to_owned(), to: (*to).to_owned() },
            ["put-objects", from, to] => Self::PutObjects { from: (*from).to_owned(), to: (*to).to_owned() },
            ["records", concurrency, bytes, duration_ms] => Self::Records {
                concurrency: concurrency.parse()?,
                bytes: bytes.parse()?,
                duration_ms: duration_ms.parse()?,
            },
            ["fan-out", from, to] => Self::FanOut { from: (*from).to_owned(), to: (*to).to_owned() },
            _ => return Err(format!("invalid order {line:?}").into()),
        })
    }
}

/// The measurements from one order, which is a command that the benchmark sends to a child process. Fields
/// that do not apply to the order are zero.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Measurement {
    /// The number of successful calls, sent files or delivered messages.
    pub(crate) calls: f64,
    /// The number of failed calls.
    pub(crate) failed: f64,
    /// The number of bytes transferred.
    pub(crate) bytes: f64,
    /// The total elapsed time.
    pub(crate) seconds: f64,
    /// The median latency.
    pub(crate) p50_us: f64,
    /// The 99th-percentile latency.
    pub(crate) p99_us: f64,
    /// The maximum latency.
    pub(crate) max_us: f64,
    /// The mean number of running items.
    pub(crate) busy_slots: f64,
    /// The CPU time that the system's processes used during the workload, in microseconds. The parent
    /// process fills this in.
    pub(crate) cpu_us: f64,
}

impl Measurement {
    /// Computes the call count and latency percentiles from the latencies of the successful calls.
    pub(crate) fn from_latencies(mut latencies_us: Vec<f64>, failed: u64, seconds: f64) -> Self {
        latencies_us.sort_by(f64::total_cmp);
        let at = |percentile: usize| {
            latencies_us.get(latencies_us.len() * percentile / 100).copied().unwrap_or(0.0)
        };
        Self {
            calls: latencies_us.len() as f64,
            failed: failed as f64,
            seconds,
            p50_us: at(50),
            p99_us: at(99),
            max_us: latencies_us.last().copied().unwrap_or(0.0),
            ..Self::default()
        }
    }

    /// Returns the throughput in calls per second.
    pub(crate) fn rate(&self) -> f64 {
        self.calls / self.seconds
    }

    /// Returns the throughput in MiB per second.
    pub(crate) fn mebibytes_per_second(&self) -> f64 {
        self.bytes / self.seconds / f64::from(1 << 20)
    }

    /// Returns the CPU time per call, in microseconds.
    pub(crate) fn cpu_us_per_call(&self) -> f64 {
        self.cpu_us / self.calls
    }

    fn field(&mut self, name: &str) -> Option<&mut f64> {
        Some(match name {
            "calls" => &mut self.calls,
            "failed" => &mut self.failed,
            "bytes" => &mut self.bytes,
            "seconds" => &mut self.seconds,
            "p50_us" => &mut self.p50_us,
            "p99_us" => &mut self.p99_us,
            "max_us" => &mut self.max_us,
            "busy_slots" => &mut self.busy_slots,
            _ => return None,
        })
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, failed, bytes, seconds, p50_us, p99_us, max_us, busy_slots, cpu_us: _ } = self;
        write!(f, "calls={calls} failed={failed} bytes={bytes} seconds={seconds} ")?;
        write!(f, "p50_us={p50_us} p99_us={p99_us} max_us={max_us} busy_slots={busy_slots}")
    }
}

impl FromStr for Measurement {
    type Err = Failure;

    fn from_str(line: &str) -> Result<Self, Failure> {
        if let Some(error) = line.strip_prefix("error ") {
            return Err(error.into());
        }
        let mut figures = Self::default();
        for pair in line.split_whitespace() {
            let (name, value) =
                pair.split_once('=').ok_or_else(|| format!("invalid result line {line:?}"))?;
            let field = figures.field(name).ok_or_else(|| format!("unknown result field {name:?}"))?;
            *field = value.parse()?;
        }
        Ok(figures)
    }
}
