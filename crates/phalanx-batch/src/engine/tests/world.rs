//! A seeded simulation of scheduler and runner cores, with a faulty network and a model of the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::release::Release;
use phalanx_base::{Boot, Generation, Labels, NodeId, Resources};
use phalanx_jobs::internal::Ledger;
use phalanx_jobs::items::{BatchId, Cause, Content, Item, ItemEnd, Remainder};
use phalanx_jobs::wire::ClassId;
use tokio::time::Instant;

use crate::catalog::Commit;
use crate::engine::protocol::{EXCHANGE_TIMEOUT, Exchange, Reply, failure, size};
use crate::engine::quota_monitor::Allowance;
use crate::engine::ranges::Ranges;
use crate::engine::runner::{self, Runner, Start};
use crate::engine::scheduler::{Action, Candidate, Checkpoint, Now, Scheduler};
use crate::model::entry::{Header, Phase, Progress};
use crate::model::{ItemResult, Items, Spec};

const CLASS: ClassId = ClassId { name: std::borrow::Cow::Borrowed("test"), version: 1 };

/// The number of items in a stored page.
const PAGE: u64 = 50;

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) enum Outcome {
    End(Duration, ItemEnd),
    /// The program succeeds after the first time, and its outputs of this size take the second time to store.
    Store(Duration, u64, Duration),
    /// The worker crashes after this time, and restarts.
    Crash(Duration),
}

pub(super) fn succeed(millis: u64) -> Outcome {
    Outcome::End(ms(millis), ItemEnd::default())
}

pub(super) fn fail(millis: u64, cause: Cause) -> Outcome {
    Outcome::End(ms(millis), failure(cause, "failed"))
}

/// An exchange: the scheduler, the worker and the sequence number.
type CallId = (usize, usize, u64);

enum Event {
    Request(CallId, Exchange),
    Response(CallId, Option<Reply>),
    Timeout(CallId),
    Commit(usize, BatchId, u64, Commit),
    Load(usize, BatchId, u64),
    End(usize, Generation, BatchId, u64, ItemEnd),
    Exit(usize, BatchId, u64, u64),
    Fetched(usize, BatchId, u64, Duration),
    Crash(usize, Generation),
    WakeScheduler(usize),
    WakeWorker(usize),
    List,
}

pub(super) struct Stored {
    pub(super) header: Arc<Header>,
    pub(super) progress: Progress,
    pub(super) results: Vec<ItemResult>,
    /// The number that is added to an item's index to get its value.
    pub(super) offset: u64,
    epoch: u64,
    /// The checkpoint, and the number of results that it covers.
    checkpoint: Option<(Bytes, usize)>,
}

impl Stored {
    pub(super) fn is_complete(&self) -> bool {
        let Progress { round, totals, .. } = &self.progress;
        *round == self.header.round && totals.succeeded + totals.failed == self.header.items
    }
}

pub(super) struct Worker {
    pub(super) boot: Boot,
    pub(super) core: Runner<CallId>,
    pub(super) cores: f64,
    pub(super) ledger: Ledger,
    pub(super) is_cut: bool,
    /// The first scheduler that gets no replies from the worker.
    pub(super) mute_from: usize,
    /// The batch and the cores of each running attempt.
    pub(super) running: BTreeMap<u64, (BatchId, f64)>,
    wake_at: Option<Instant>,
}

/// The start of an attempt.
pub(super) struct Started {
    pub(super) at: Instant,
    pub(super) batch: BatchId,
    pub(super) index: u64,
    pub(super) worker: usize,
}

type Behaviour = Box<dyn FnMut(usize, &Start) -> Outcome>;
type Tamper = Box<dyn FnMut(usize, &mut Reply)>;

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) random: fastrand::Rng,
    /// The probability that a message is lost, that it is late, and that it is duplicated.
    pub(super) fault_rate: f64,
    pub(super) has_quorum: bool,
    /// Whether a crash of the first worker also kills the scheduler.
    pub(super) is_single_node: bool,
    pub(super) has_old_workers: bool,
    /// How long a stopped attempt takes to exit.
    pub(super) stop_time: Duration,
    /// How long an input file takes to arrive, if the items have one, and when that of each item does.
    pub(super) fetch_time: Option<Duration>,
    arrivals: BTreeMap<u64, Instant>,
    /// Whether workers stay in the list while the scheduler cannot reach them.
    pub(super) lists_cut_workers: bool,
    pub(super) workers: Vec<Worker>,
    pub(super) batches: BTreeMap<BatchId, Stored>,
    pub(super) starts: Vec<Started>,
    pub(super) tamper: Tamper,
    /// Every scheduler so far. A dead one is `None`, and the last one is the newest.
    schedulers: Vec<Option<(Scheduler, Option<Instant>)>>,
    behaviour: Behaviour,
    allowances: BTreeMap<String, Allowance>,
    /// The time of submission of the next batch.
    pub(super) created_ms: u64,
    open: BTreeSet<CallId>,
    events: BTreeMap<(Instant, u64), Event>,
    counter: u64,
}

fn boot(name: &str, generation: u64) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(generation) }
}

fn new_worker(number: usize, generation: u64, cores: f64) -> Worker {
    let boot = boot(&format!("w{number}"), generation);
    let ledger = Ledger::new(Resources::new().cores(cores).memory(4 + 2 * number as u64));
    let core = Runner::new(boot.generation, ledger.clone());
    Worker {
        boot,
        core,
        cores,
        ledger,
        is_cut: false,
        mute_from: usize::MAX,
        running: BTreeMap::new(),
        wake_at: None,
    }
}

impl World {
    pub(super) fn new(
        seed: u64,
        workers: usize,
        cores: f64,
        behaviour: impl FnMut(usize, &Start) -> Outcome + 'static,
    ) -> Self {
        let now = Instant::now();
        Self {
            now,
            random: fastrand::Rng::with_seed(seed),
            fault_rate: 0.0,
            has_quorum: true,
            is_single_node: false,
            has_old_workers: false,
            fetch_time: None,
            arrivals: BTreeMap::new(),
            stop_time: Duration::ZERO,
            lists_cut_workers: false,
            workers: (0..workers).map(|number| new_worker(number, 1, cores)).collect(),
            batches: BTreeMap::new(),
            starts: Vec::new(),
            tamper: Box::new(|_, _| {}),
            schedulers: vec![Some(Default::default())],
            behaviour: Box::new(behaviour),
            allowances: BTreeMap::new(),
            created_ms: 0,
            open: BTreeSet::new(),
            events: [((now, 0), Event::List)].into(),
            counter: 0,
        }
    }

    pub(super) fn submit(&mut self, owner: &str, items: u64, configure: impl FnOnce(&mut Spec)) -> BatchId {
        let id = BatchId(self.batches.len() as u64);
        let mut spec = Spec::new(id.to_string(), CLASS);
        configure(&mut spec);
        let (owner, key, phase) = (owner.to_owned(), [7; 32], Phase::Active);
        let header = Arc::new(Header {
            spec,
            owner,
            key,
            created_ms: self.created_ms,
            phase,
            is_open: false,
            items,
            round: 0,
            retried: None,
            reruns: Default::default(),
            expired: Default::default(),
        });
        let (progress, results) = Default::default();
        self.batches.insert(id, Stored { header, progress, results, offset: 0, epoch: 0, checkpoint: None });
        self.claim(id);
        id
    }

    pub(super) fn change(&mut self, id: BatchId, change: impl FnOnce(&mut Header)) {
        let stored = self.batches.get_mut(&id).unwrap();
        let mut header = (*stored.header).clone();
        change(&mut header);
        let header = Arc::new(header);
        let old = std::mem::replace(&mut stored.header, header.clone());
        if (old.round, old.spec.revision()) != (header.round, header.spec.revision()) {
            return self.claim(id);
        }
        self.with_scheduler(self.schedulers.len() - 1, |core, now| core.handle_header(now.at, id, &header));
    }

    fn claim(&mut self, id: BatchId) {
        let stored = self.batches.get_mut(&id).unwrap();
        stored.epoch += 1;
        let decoded =
            stored.checkpoint.as_ref().map(|(bytes, covered)| (Checkpoint::decode(bytes).unwrap(), *covered));
        let (mut checkpoint, covered): (Checkpoint, usize) = decoded.unwrap_or_default();
        checkpoint.is_compact = stored.epoch.is_multiple_of(2);
        stored.results[covered..].iter().for_each(|result| checkpoint.tally.apply(result));
        let (epoch, header, state) =
            (stored.epoch, stored.header.clone(), (checkpoint, stored.progress.clone()));
        let allowances = self.allowances.clone();
        self.with_scheduler(self.schedulers.len() - 1, |core, now| {
            core.add(now.at, id, epoch, header, state);
            core.set_local_worker(id, &boot("w0", 1).node);
            core.handle_allowances(|owner| allowances.get(owner).cloned());
        });
    }

    pub(super) fn limit(&mut self, owner: &str, allowance: Allowance) {
        self.allowances.insert(owner.to_owned(), allowance);
        let allowances = self.allowances.clone();
        self.with_scheduler(self.schedulers.len() - 1, |core, _| {
            core.handle_allowances(|it| allowances.get(it).cloned())
        });
    }

    /// Starts another scheduler. The last one dies, or goes on until a commit fails.
    pub(super) fn take_over(&mut self, is_dead: bool) {
        self.schedulers.last_mut().unwrap().take_if(|_| is_dead);
        self.schedulers.push(Some(Default::default()));
        self.batches.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.claim(id));
    }

    /// Asks the newest scheduler to cancel items, and returns whether the outcome is recorded.
    pub(super) fn cancel(&mut self, id: BatchId, items: &Ranges, kills: bool) -> bool {
        let mut is_decided = false;
        self.with_scheduler(self.schedulers.len() - 1, |core, now| {
            is_decided = core.cancel(now, id, &boot("c", 1).node, items, kills) == Some(true);
        });
        is_decided
    }

    pub(super) fn restart(&mut self, worker: usize) {
        self.workers[worker] =
            new_worker(worker, self.workers[worker].boot.generation.as_u64() + 1, self.workers[worker].cores);
    }

    pub(super) fn activity(&self, id: BatchId) -> crate::model::Activity {
        let (core, _) = self.schedulers.last().unwrap().as_ref().unwrap();
        core.activity(self.now, id, &boot("c", 1).node).unwrap()
    }

    pub(super) fn waiting(&self, id: BatchId) -> String {
        let reasons = self.activity(id).waiting;
        reasons.into_iter().map(|reason| reason.text).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn running(&self) -> usize {
        self.workers.iter().map(|worker| worker.running.len()).sum()
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.handle(event);
        }
        self.now = end;
    }

    /// Runs until all batches are complete, checks the guarantee, and returns the time that it took.
    pub(super) fn finish(&mut self) -> Duration {
        let start = self.now;
        while let Some((id, _)) = self.batches.iter().find(|(_, stored)| !stored.is_complete()) {
            assert!(self.now - start < ms(600_000), "batch {id} is stuck: {}", self.waiting(*id));
            self.run_for(ms(50));
        }
        for stored in self.batches.values() {
            let is_current = |result: &&ItemResult| {
                if result.end.failure.is_none() {
                    return !stored.header.reruns.is_reopened_after(result.index, result.round);
                }
                result.round >= stored.header.first_round(result.index)
            };
            let finals = stored.results.iter().filter(|result| result.is_final).filter(is_current);
            let mut indexes: Vec<u64> = finals.map(|result| result.index).collect();
            indexes.sort_unstable();
            assert!(indexes.into_iter().eq(0..stored.header.items), "each item has exactly one result");
        }
        self.now - start
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.counter += 1;
        self.events.insert((self.now + delay, self.counter), event);
    }

    fn send(&mut self, worker: usize, message: impl Fn() -> Event) {
        let mut is_faulty = || self.random.f64() < self.fault_rate;
        let copies = if is_faulty() { 0 } else { 1 + usize::from(is_faulty()) };
        for _ in 0..if self.workers[worker].is_cut { 0 } else { copies } {
            let delay = if self.random.f64() < self.fault_rate { self.random.u64(..2_000) } else { 1 };
            self.after(ms(delay), message());
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Request(call, exchange) => self.with_worker(call.1, |core, now| {
                core.handle_exchange(now, &boot(&format!("c{}", call.0), 1), exchange, call, |_| Ok(None));
            }),
            Event::Response(call, reply) if self.open.remove(&call) => {
                let worker = self.workers[call.1].boot.node.clone();
                self.with_scheduler(call.0, |core, now| core.handle_reply(now, &worker, call.2, reply));
            }
            Event::Timeout(call) if self.open.remove(&call) => {
                let worker = self.workers[call.1].boot.node.clone();
                self.with_scheduler(call.0, |core, now| core.handle_failure(now.at, &worker, call.2));
            }
            Event::Commit(scheduler, id, epoch, commit) => self.commit(scheduler, id, epoch, commit),
            Event::Load(scheduler, id, index) => {
                let (first, items) = (index / PAGE * PAGE, self.batches[&id].header.items);
                let range = Items::Range {
                    first: (first + self.batches[&id].offset) as i64,
                    step: 1,
                    count: PAGE.min(items - first),
                    width: 0,
                };
                let has_files = self.batches[&id].header.spec.is_fed() || self.fetch_time.is_some();
                let file = |at| {
                    has_files.then_some(Content::Stored { len: 1 << 30, hash: [(first + at) as u8; 32] })
                };
                let list = Items::List(
                    (0..).map_while(|at| Some(Item { file: file(at), ..range.get(at)? })).collect(),
                );
                let page = if !has_files && (id.0 + first / PAGE).is_multiple_of(2) { range } else { list };
                self.with_scheduler(scheduler, |core, now| core.handle_items(now, id, Ok((first, page))));
            }
            Event::End(worker, generation, batch, run, end)
                if self.workers[worker].boot.generation == generation =>
            {
                self.workers[worker].running.remove(&run);
                self.with_worker(worker, |core, now| core.handle_end(now, batch, run, end));
            }
            Event::Exit(worker, batch, run, bytes) => {
                self.workers[worker].running.insert(run, (batch, 0.0));
                self.with_worker(worker, |core, now| {
                    _ = core.handle_exit(now, batch, run, Remainder { bytes, depth_max: 4 })
                });
            }
            Event::Fetched(worker, batch, index, time) => {
                self.with_worker(worker, |core, now| core.handle_fetched(now, batch, index, time));
            }
            Event::Crash(worker, generation) if self.workers[worker].boot.generation == generation => {
                self.restart(worker);
                if self.is_single_node {
                    self.take_over(true);
                }
            }
            Event::WakeScheduler(number) => {
                self.with_scheduler(number, |core, now| core.handle_timeout(now, true))
            }
            Event::WakeWorker(worker) => self.with_worker(worker, |_, _| {}),
            Event::List => {
                let release = if self.has_old_workers { Release::V0_1_13 } else { Release::CURRENT };
                let candidate = || Candidate { labels: Labels::default(), classes: vec![CLASS], release };
                let list: Vec<_> = self
                    .workers
                    .iter()
                    .map(|it| (it.boot.node.clone(), (!it.is_cut || self.lists_cut_workers).then(candidate)))
                    .collect();
                (0..self.schedulers.len())
                    .for_each(|at| self.with_scheduler(at, |core, _| core.handle_candidates(list.clone())));
                if self.has_quorum {
                    self.with_scheduler(self.schedulers.len() - 1, |core, now| core.confirm_claims(now.at));
                }
                self.after(ms(1_000), Event::List);
            }
            Event::Response(..) | Event::Timeout(_) | Event::End(..) | Event::Crash(..) => {}
        }
    }

    fn commit(&mut self, scheduler: usize, id: BatchId, epoch: u64, commit: Commit) {
        let stored = self.batches.get_mut(&id).unwrap();
        if !self.has_quorum {
            self.with_scheduler(scheduler, |core, now| {
                core.handle_recorded(now.at, id, epoch, Err("no quorum".into()))
            });
            return self.after(ms(200), Event::Commit(scheduler, id, epoch, commit));
        } else if stored.epoch != epoch {
            let depose = |core: &mut Scheduler, _| {
                core.epoch(id).filter(|own| *own == epoch).map_or((), |_| core.remove(id))
            };
            return self.with_scheduler(scheduler, depose);
        }
        assert!(size(&commit.results) <= 768 << 10 && commit.progress.pages == stored.progress.pages);
        let pages = commit.progress.pages + u64::from(!commit.results.is_empty());
        stored.progress = Progress { pages, ..commit.progress };
        stored.results.extend(commit.results);
        stored.checkpoint =
            commit.checkpoint.map(|bytes| (bytes, stored.results.len())).or(stored.checkpoint.take());
        self.with_scheduler(scheduler, |core, now| core.handle_recorded(now.at, id, epoch, Ok(pages)));
    }

    fn with_scheduler(&mut self, number: usize, input: impl FnOnce(&mut Scheduler, Now)) {
        let (now, Some((core, wake_at))) = (self.now, &mut self.schedulers[number]) else { return };
        input(core, Now { at: now, unix_ms: 0 });
        let actions: Vec<_> = std::iter::from_fn(|| core.poll_action(now)).collect();
        if let Some(delay) = arm(now, wake_at, core.poll_timeout()) {
            self.after(delay, Event::WakeScheduler(number));
        }
        for action in actions {
            match action {
                Action::Exchange(worker, exchange) => {
                    assert!(size(&exchange) < 1 << 20);
                    let call = (number, worker.as_str()[1..].parse().unwrap(), exchange.sequence);
                    self.open.insert(call);
                    self.after(EXCHANGE_TIMEOUT + exchange.extra_hold(), Event::Timeout(call));
                    self.send(call.1, || Event::Request(call, exchange.clone()));
                }
                Action::Record(id, epoch, commit) => {
                    self.after(ms(3), Event::Commit(number, id, epoch, commit))
                }
                Action::Load(id, index) => self.after(Duration::ZERO, Event::Load(number, id, index)),
                Action::LookUp(..) => unreachable!("no batch is cached"),
                Action::Transfer(..) => unreachable!("no item has files"),
            }
        }
    }

    pub(super) fn with_worker(&mut self, number: usize, input: impl FnOnce(&mut Runner<CallId>, Instant)) {
        let (now, worker) = (self.now, &mut self.workers[number]);
        input(&mut worker.core, now);
        let (deadline, generation) = (worker.core.advance(now, |_| false), worker.boot.generation);
        if let Some(delay) = arm(now, &mut worker.wake_at, deadline) {
            self.after(delay, Event::WakeWorker(number));
        }
        while let Some(action) = self.workers[number].core.poll_action() {
            match action {
                runner::Action::Start(start) => self.start(number, &start),
                runner::Action::Abort(run) => {
                    let (batch, _) = self.workers[number].running[&run];
                    self.after(
                        Duration::ZERO,
                        Event::End(number, generation, batch, run, ItemEnd::default()),
                    );
                }
                runner::Action::Kill(run) => {
                    let (batch, _) = self.workers[number].running[&run];
                    self.after(
                        self.stop_time,
                        Event::End(number, generation, batch, run, failure(Cause::Aborted, "")),
                    );
                }
                runner::Action::Reply(call, _) if call.0 >= self.workers[number].mute_from => {}
                runner::Action::Reply(call, mut reply) => {
                    assert!(size(&reply) < 1 << 20);
                    reply.iter_mut().for_each(|reply| (self.tamper)(number, reply));
                    self.send(number, || Event::Response(call, reply.clone()));
                }
                runner::Action::Fetch(fetch) => {
                    let Some(time) = self.fetch_time else { continue };
                    self.arrivals.insert(fetch.index, self.now + time);
                    self.after(time, Event::Fetched(number, fetch.batch, fetch.index, time));
                }
                runner::Action::CheckPool(..) | runner::Action::Release(..) => {}
            }
        }
    }

    fn start(&mut self, number: usize, start: &Start) {
        let value = start.index + self.batches[&start.batch].offset;
        assert_eq!(start.item.values, [Bytes::from(value.to_string())], "the item has its own input");
        let worker = &mut self.workers[number];
        worker.running.insert(start.run, (start.batch, start.needs.get("cores").unwrap()));
        assert!(
            worker.running.values().map(|(_, cores)| cores).sum::<f64>() <= worker.cores,
            "the worker is overbooked"
        );
        let generation = worker.boot.generation;
        self.starts.push(Started { at: self.now, batch: start.batch, index: start.index, worker: number });
        match (self.behaviour)(number, start) {
            Outcome::End(delay, mut end) => {
                start.spec.record_settings(&start.needs, &mut end);
                self.after(delay, Event::End(number, generation, start.batch, start.run, end))
            }
            Outcome::Store(run_time, bytes, store_time) => {
                let exit =
                    run_time + self.arrivals.get(&start.index).map_or(Duration::ZERO, |at| *at - self.now);
                self.after(exit, Event::Exit(number, start.batch, start.run, bytes));
                self.after(
                    exit + store_time,
                    Event::End(number, generation, start.batch, start.run, ItemEnd::default()),
                );
            }
            Outcome::Crash(delay) => self.after(delay, Event::Crash(number, generation)),
        }
    }
}

/// Returns the delay of a new timer, unless an earlier one is set.
fn arm(now: Instant, armed: &mut Option<Instant>, deadline: Option<Instant>) -> Option<Duration> {
    let deadline = deadline.filter(|deadline| armed.is_none_or(|at| at <= now || *deadline < at))?;
    *armed = Some(deadline);
    Some(deadline - now)
}
