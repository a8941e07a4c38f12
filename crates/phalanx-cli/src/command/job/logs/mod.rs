//! `phalanx job logs`: shows the output of all tasks of a job, each line prefixed with its instance.

mod history;
mod lines;
mod tail;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use phalanx::{InstanceRecord, JobName, Jobs, NodeId, TaskId, WorkerHandle};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_operator::api::RefreshRecords;
use phalanx_operator::forms::{TaskLogEvent, Why, add, shown};
use phalanx_operator::{AskError, Calls, Client, FailureKind, JobDetails};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, RawArguments, print_json_while_read, print_line_while_read};
use crate::target::{Target, in_trace};
use history::History;
use lines::Lines;
use tail::{Kind, LogEntry, LogEvent, Tail};

/// Interval between checks for new tasks while following a job.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Capacity of the channel from the log readers to the printer. The readers wait while it is full.
const CHANNEL_CAPACITY: usize = 64;

#[derive(Debug, Args)]
#[command(after_help = "\
Each line is prefixed with its instance. For an instance with no running task, the last attempt is shown. \
Gaps are reported on standard error.
Example: phalanx job logs -f shop/web")]
pub(crate) struct Logs {
    /// Name of the job
    job: JobName,
    /// Follow the output, including that of tasks started later, until the job completes, fails or is removed
    #[arg(short, long)]
    follow: bool,
    /// Show the failed attempts instead, up to five per instance
    #[arg(long, conflicts_with = "follow")]
    failed: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
}

impl Logs {
    /// Connects to the selected node, and warns if its records may be stale.
    async fn connect(&self) -> Result<Client, Failure> {
        let cx = self.target.context().await?;
        cx.invoke(RefreshRecords {}).await?;
        Ok(cx.client().await?)
    }

    pub(crate) async fn run(self) -> Result<(), Failure> {
        let mut client = self.connect().await?;
        let calls = in_trace(client.calls().await?);
        let details = client.job(self.job.clone()).await?;
        let class = &details.spec.class;
        let kind = Kind::of(&class.name).ok_or_else(|| match &*class.name {
            driver @ ("process" | "docker") => Failure::new(Exit::Usage, crate::features::missing(driver)),
            _ => Failure::new(Exit::Usage, format!("tasks of class {class} have no logs")),
        })?;
        if details.more > 0 {
            errln!(
                "phalanx: the job is too large for this command: omitting {}",
                crate::output::plural(details.more, "instance")
            );
        }
        let mut printer = Printer {
            job: self.job.clone(),
            format: self.format.output,
            raw: self.raw,
            lines: SortedMap::new(),
            unreadable: BTreeSet::new(),
        };
        let mut tails = Tails::new(kind, self.follow);
        let worker = |node: &NodeId| calls.worker(node);
        if self.follow {
            return follow(&mut client, &calls, &self.job, &mut tails, &mut printer).await;
        }
        let mut history = History::default();
        let attempts = if self.failed { history::failed(&details) } else { history.unread(&details) };
        if self.failed && attempts.is_empty() {
            errln!("phalanx: job {} has no recorded failed attempts", self.job);
        }
        for (record, attempt) in attempts {
            // Read one attempt at a time, so that the output of each attempt follows its heading.
            match history.open(record, attempt, &calls).await {
                Some(tail) => tails.read(tail, worker),
                None => drop(printer.unreadable.insert(record.instance.to_string())),
            }
            printer.print_all(&mut tails).await?;
        }
        if !self.failed {
            tails.refresh(&details, worker);
        }
        printer.print_all(&mut tails).await?;
        match printer.unreadable.len() {
            0 => Ok(()),
            count => Err(Failure::failed(format!(
                "the output is incomplete: cannot read the logs of {}",
                crate::output::plural(count, "instance")
            ))),
        }
    }
}

async fn follow(
    client: &mut Client,
    calls: &Calls,
    job: &JobName,
    tails: &mut Tails,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let (mut history, worker) = (History::default(), |node: &NodeId| calls.worker(node));
    let mut polls = interval(POLL_INTERVAL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_over = false;
    loop {
        let is_due = tokio::select! {
            biased;
            _ = polls.tick(), if !is_over => true,
            entry = tails.next() => match entry {
                Some(entry) => {
                    printer.print(entry)?;
                    false
                }
                None if is_over => return printer.flush(),
                None => {
                    polls.tick().await;
                    true
                }
            },
        };
        if !is_due {
            continue;
        }
        match client.job(job.clone()).await {
            Ok(details) => {
                for (record, attempt) in history.unread(&details) {
                    if let Some(tail) = history.open(record, attempt, calls).await {
                        tails.read(tail, worker);
                    }
                }
                tails.refresh(&details, worker);
                is_over = matches!(details.status.as_str(), "complete" | "failed");
            }
            Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => is_over = true,
            Err(error) => return Err(error.into()),
        }
    }
}

/// The set of task logs that are being read.
struct Tails {
    kind: Kind,
    should_follow: bool,
    /// For each current task, the offset at which reading its log resumes. The offset is `None` while the log
    /// is being read, and after the log has ended.
    offsets: SortedMap<(NodeId, TaskId), Option<u64>>,
    readers: JoinSet<Tail>,
    sender: mpsc::Sender<LogEntry>,
    receiver: mpsc::Receiver<LogEntry>,
}

impl Tails {
    fn new(kind: Kind, should_follow: bool) -> Self {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        Self { kind, should_follow, offsets: SortedMap::new(), readers: JoinSet::new(), sender, receiver }
    }

    /// Starts a reader for each current task whose log is neither being read nor finished.
    fn refresh(&mut self, details: &JobDetails, worker: impl Fn(&NodeId) -> WorkerHandle) {
        let task = |record: &InstanceRecord| Some((record.place.as_ref()?.node.clone(), Jobs::task(record)?));
        let present: SortedSet<_> = details.instances.iter().filter_map(task).collect();
        self.offsets.retain(|key, _| present.contains(key));
        for (record, (node, task)) in
            details.instances.iter().filter_map(|instance| Some((instance, task(instance)?)))
        {
            let from = self.offsets.entry((node.clone(), task.clone())).or_insert(Some(0));
            if let Some(from) = from.take() {
                let tail = Tail { instance: record.instance.to_string(), node: node.clone(), task, from };
                self.read(tail, &worker);
            }
        }
    }

    fn read(&mut self, tail: Tail, worker: impl Fn(&NodeId) -> WorkerHandle) {
        let worker = worker(&tail.node);
        self.readers.spawn(tail.read(self.kind, worker, self.should_follow, self.sender.clone()));
    }

    /// Returns the next log entry, or `None` once no log is being read.
    async fn next(&mut self) -> Option<LogEntry> {
        loop {
            tokio::select! {
                biased;
                Some(entry) = self.receiver.recv() => return Some(entry),
                ended = self.readers.join_next() => match ended {
                    // Everything that the reader has read is already in the channel, and is returned first.
                    Some(Ok(Tail { node, task, from, .. })) if from < u64::MAX => {
                        // A task that is no longer in the map has been replaced by a newer attempt.
                        self.offsets.entry((node, task)).and_modify(|known| *known = Some(from));
                    }
                    Some(_) => {}
                    None => return self.receiver.try_recv().ok(),
                },
            }
        }
    }
}

/// Prints the log entries of a job's tasks.
struct Printer {
    job: JobName,
    format: Format,
    raw: RawArguments,
    /// The incomplete last line of each task, with the name of the task's instance.
    lines: SortedMap<(NodeId, TaskId), (String, Lines)>,
    /// The instances with a log that could not be read. Each is reported once.
    unreadable: BTreeSet<String>,
}

impl Printer {
    fn print(&mut self, entry: LogEntry) -> Result<(), Failure> {
        let LogEntry { instance, node, task, event } = entry;
        let event = match event {
            LogEvent::Failed(failure) if failure.is_denied() => return Err(failure),
            event => event,
        };
        if matches!(event, LogEvent::Failed(_)) && !self.unreadable.insert(instance.clone()) {
            return Ok(());
        }
        if self.format == Format::Json {
            let mut view = json!({"instance": instance, "task": shown(&node, &task)});
            match &event {
                LogEvent::Output(chunk) => add(&mut view, json!(TaskLogEvent::chunk(chunk))),
                LogEvent::Gap(gap) => add(&mut view, json!(TaskLogEvent::gap(*gap, &Why::Dropped))),
                LogEvent::Failed(failure) => {
                    let (error, kind) = (failure.to_string(), failure.category);
                    add(&mut view, json!({"error": error, "code": kind.number(), "kind": kind}));
                }
                LogEvent::End => return Ok(()),
            }
            return print_json_while_read(&view);
        }
        let instance = crate::output::instance_name(&self.job, instance);
        match event {
            LogEvent::Output(chunk) => {
                let (_, lines) =
                    self.lines.entry((node, task)).or_insert_with(|| (instance.clone(), Lines::default()));
                lines.add(&chunk.bytes);
                while let Some(line) = lines.next() {
                    write(&instance, &line, self.raw)?;
                }
            }
            LogEvent::Gap(gap) => {
                let missing = gap.to.saturating_sub(gap.from);
                errln!("phalanx: {missing} bytes of output from {instance} are no longer in its log");
            }
            LogEvent::End => {
                if let Some((instance, lines)) = self.lines.remove(&(node, task)) {
                    write_rest(&instance, lines, self.raw)?;
                }
            }
            LogEvent::Failed(message) => {
                errln!("phalanx: cannot read the log of {instance} on {node}: {message}")
            }
        }
        Ok(())
    }

    /// Prints the open logs up to their current end.
    async fn print_all(&mut self, tails: &mut Tails) -> Result<(), Failure> {
        while let Some(entry) = tails.next().await {
            self.print(entry)?;
        }
        self.flush()
    }

    /// Prints the remaining incomplete lines.
    fn flush(&mut self) -> Result<(), Failure> {
        std::mem::take(&mut self.lines)
            .into_values()
            .try_for_each(|(instance, lines)| write_rest(&instance, lines, self.raw))
    }
}

fn write_rest(instance: &str, lines: Lines, raw: RawArguments) -> Result<(), Failure> {
    lines.rest().map_or(Ok(()), |line| write(instance, &line, raw))
}

fn write(instance: &str, line: &[u8], raw: RawArguments) -> Result<(), Failure> {
    print_line_while_read(&[instance.as_bytes(), b" | ", line].concat(), raw)
}
