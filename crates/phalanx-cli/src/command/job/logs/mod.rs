//! The command that shows what all tasks of a job have written, each line with its instance.

mod history;
mod lines;
mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use phalanx::{InstanceRecord, JobName, Jobs, NodeId, TaskId, WorkerHandle};
use phalanx_operator::forms::{add, chunk_form, gap_form, shown};
use phalanx_operator::{AskError, Calls, Client, FailureKind, JobDetails};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::super::remote::Why;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, RawArguments, print_json_while_read, print_line_while_read};
use crate::target::Target;
use history::History;
use lines::Lines;
use tail::{Kind, Said, Tail, Told};

/// How often a job that is followed is looked at for tasks that are new.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How many pieces of output wait to be written: a reader of a log waits then.
const SAID_MAX: usize = 64;

#[derive(Debug, Args)]
#[command(after_help = "\
Each line is prefixed with its instance. An instance without a task shows its last attempt. Gaps are reported on standard error.
Example: phalanx job logs -f shop/web")]
pub(crate) struct Logs {
    /// The job
    job: JobName,
    /// Follow the output, also of tasks that start later, until the job is complete, has failed or is removed
    #[arg(short, long)]
    follow: bool,
    /// Show the failed attempts instead, up to five of each instance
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
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.both().await?;
        let details = client.job(self.job.clone()).await?;
        let class = &details.spec.class;
        let kind = Kind::of(&class.name)
            .ok_or_else(|| Failure::new(Exit::Usage, format!("tasks of the class {class} write no log")))?;
        if details.more > 0 {
            say!("phalanx: {} of its tasks are too many for this command, and are left out", details.more);
        }
        let mut printer = Printer {
            format: self.format.output,
            raw: self.raw,
            lines: BTreeMap::new(),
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
            say!("phalanx: job {} has no failed attempt on record", self.job);
        }
        for (record, attempt) in attempts {
            // One at a time, so that the output of each attempt follows its heading.
            match history.open(record, attempt, &calls).await {
                Some(tail) => tails.read(tail, worker),
                None => drop(printer.unreadable.insert(record.instance.to_string())),
            }
            printer.print_all(&mut tails).await?;
        }
        if !self.failed {
            tails.look(&details, worker);
        }
        printer.print_all(&mut tails).await?;
        match printer.unreadable.len() {
            0 => Ok(()),
            count => Err(Failure::failed(format!(
                "the output is incomplete: {count} of the instances have unreadable logs"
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
    let mut looks = interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_over = false;
    loop {
        let is_due = tokio::select! {
            biased;
            _ = looks.tick(), if !is_over => true,
            said = tails.next() => match said {
                Some(said) => {
                    printer.print(said)?;
                    false
                }
                None if is_over => return printer.end(),
                None => {
                    looks.tick().await;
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
                tails.look(&details, worker);
                is_over = matches!(details.status.as_str(), "complete" | "failed");
            }
            Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => is_over = true,
            Err(error) => return Err(error.into()),
        }
    }
}

/// The logs that are read.
struct Tails {
    kind: Kind,
    goes_on: bool,
    /// How far the log of each present task was read; `None` while it is, and once it has ended.
    known: BTreeMap<(NodeId, TaskId), Option<u64>>,
    reading: JoinSet<Tail>,
    tell: mpsc::Sender<Said>,
    said: mpsc::Receiver<Said>,
}

impl Tails {
    fn new(kind: Kind, goes_on: bool) -> Self {
        let (tell, said) = mpsc::channel(SAID_MAX);
        Self { kind, goes_on, known: BTreeMap::new(), reading: JoinSet::new(), tell, said }
    }

    /// Begins to read the logs of tasks that are not being read, and are not read to their end.
    fn look(&mut self, details: &JobDetails, worker: impl Fn(&NodeId) -> WorkerHandle) {
        let task = |record: &InstanceRecord| Some((record.place.as_ref()?.node.clone(), Jobs::task(record)?));
        let present: BTreeSet<_> = details.instances.iter().filter_map(task).collect();
        self.known.retain(|known, _| present.contains(known));
        for (record, (node, task)) in details.instances.iter().filter_map(|one| Some((one, task(one)?))) {
            let from = self.known.entry((node.clone(), task.clone())).or_insert(Some(0));
            if let Some(from) = from.take() {
                let tail = Tail { instance: record.instance.to_string(), node: node.clone(), task, from };
                self.read(tail, &worker);
            }
        }
    }

    fn read(&mut self, tail: Tail, worker: impl Fn(&NodeId) -> WorkerHandle) {
        let worker = worker(&tail.node);
        self.reading.spawn(tail.read(self.kind, worker, self.goes_on, self.tell.clone()));
    }

    /// What was read next; nothing once no log is being read.
    async fn next(&mut self) -> Option<Said> {
        loop {
            tokio::select! {
                biased;
                Some(said) = self.said.recv() => return Some(said),
                ended = self.reading.join_next() => match ended {
                    // All that was read is told before: it is in the channel.
                    Some(Ok(Tail { node, task, from, .. })) if from < u64::MAX => {
                        // One that is not there has a successor.
                        self.known.entry((node, task)).and_modify(|known| *known = Some(from));
                    }
                    Some(_) => {}
                    None => return self.said.try_recv().ok(),
                },
            }
        }
    }
}

/// Writes what was read.
struct Printer {
    format: Format,
    raw: RawArguments,
    /// What each task has written of a line that is not at its end, with the task's instance.
    lines: BTreeMap<(NodeId, TaskId), (String, Lines)>,
    /// The instances with a log that could not be read. Each is reported once.
    unreadable: BTreeSet<String>,
}

impl Printer {
    fn print(&mut self, said: Said) -> Result<(), Failure> {
        let Said { instance, node, task, told } = said;
        if matches!(told, Told::Failed(_)) && !self.unreadable.insert(instance.clone()) {
            return Ok(());
        }
        if self.format == Format::Json {
            let mut form = json!({"instance": instance, "task": shown(&node, &task)});
            match &told {
                Told::Output(chunk) => add(&mut form, chunk_form(chunk)),
                Told::Gap(gap) => add(&mut form, gap_form(*gap, &Why::Dropped)),
                Told::Failed(words) => add(&mut form, json!({"error": words})),
                Told::End => return Ok(()),
            }
            return print_json_while_read(&form);
        }
        match told {
            Told::Output(chunk) => {
                let (_, lines) =
                    self.lines.entry((node, task)).or_insert_with(|| (instance.clone(), Lines::default()));
                lines.add(&chunk.bytes);
                while let Some(line) = lines.next() {
                    write(&instance, &line, self.raw)?;
                }
            }
            Told::Gap(gap) => {
                let missing = gap.to.saturating_sub(gap.from);
                say!("phalanx: {missing} bytes of {instance} are not in its log any more");
            }
            Told::End => {
                if let Some((instance, lines)) = self.lines.remove(&(node, task)) {
                    write_rest(&instance, lines, self.raw)?;
                }
            }
            Told::Failed(words) => {
                say!("phalanx: the log of {instance} on {node} cannot be read now: {words}")
            }
        }
        Ok(())
    }

    /// Prints the open logs as far as they go.
    async fn print_all(&mut self, tails: &mut Tails) -> Result<(), Failure> {
        while let Some(said) = tails.next().await {
            self.print(said)?;
        }
        self.end()
    }

    /// Writes the lines that have no end.
    fn end(&mut self) -> Result<(), Failure> {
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
