//! The registers workload: concurrent reads and compare-and-sets, whose history must be linearizable.
//!
//! A register is a job without instances, and its value is the argument of its program. Each control node has
//! a client thread. In a round, every idle client reads a register with `job describe`, and tries to replace
//! the version that it has read with `job apply --if-version`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::Deserialize;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use super::cluster::{Client, Cluster, eventually, now};
use super::schedule::{CONTROLS, Fault, Node};
use super::workload::Workload;

/// The number of rounds on one register. Rejecting a history takes time exponential in it.
const ROUNDS: u32 = 4;

/// The maximum number of registers, which is well below the limit of one supervisor.
const REGISTERS_MAX: u32 = 300;

/// The exit codes of the CLI for a change that was not applied, and for a job that does not exist.
const FAILED: i32 = 1;
const NOT_FOUND: i32 = 3;

/// The errors of `job apply` for a version other than the expected one.
const CONFLICTS: [&str; 3] = ["is at version", "already exists", "does not exist, but"];

/// Orders the starts and ends of all operations, and supplies unique values.
static CLOCK: AtomicU64 = AtomicU64::new(1);

fn tick() -> u64 {
    CLOCK.fetch_add(1, Ordering::SeqCst)
}

/// The state of a register. Both fields are 0 while its job does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Register {
    version: u64,
    value: u64,
}

#[derive(Debug, Clone, Copy)]
enum Call {
    Read,
    Swap { if_version: u64, value: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Return {
    Read(Register),
    Swapped(bool),
}

impl SequentialSpec for Register {
    type Op = Call;
    type Ret = Return;

    fn invoke(&mut self, call: &Call) -> Return {
        match *call {
            Call::Read => Return::Read(*self),
            Call::Swap { if_version, .. } if if_version != self.version => Return::Swapped(false),
            Call::Swap { value, .. } => {
                *self = Self { version: self.version + 1, value };
                Return::Swapped(true)
            }
        }
    }
}

#[derive(Debug)]
struct Operation {
    node: Node,
    call: Call,
    invoked: u64,
    /// `None` if the outcome is unknown, so that the call may take effect at any later time, or never.
    returned: Option<(u64, Return)>,
}

/// The operations on each register, without stale reads and without changes that lacked a quorum.
type History = BTreeMap<u32, Vec<Operation>>;

/// The output of `job describe`.
#[derive(Deserialize)]
struct JobDetails {
    version: u64,
    program: (String, String),
}

/// A client that records its operations.
struct Recorder {
    client: Client,
    history: History,
}

impl Recorder {
    fn new(cluster: &Cluster, node: Node) -> Self {
        Self { client: cluster.client(node), history: History::new() }
    }

    fn record(&mut self, register: u32, call: Call, invoked: u64, returned: Option<Return>) {
        let returned = returned.map(|value| (tick(), value));
        let operation = Operation { node: self.client.node, call, invoked, returned };
        self.history.entry(register).or_default().push(operation);
    }

    /// Returns a register's state and whether that is marked as stale, or `None` if the read has failed.
    fn read(&mut self, register: u32) -> Result<Option<(Register, bool)>, String> {
        let invoked = tick();
        let output = self.client.run(&format!("job describe register-{register} --output json"));
        let state = match output.code {
            0 => serde_json::from_str(&output.out)
                .ok()
                .and_then(|job: JobDetails| {
                    Some(Register { version: job.version, value: job.program.1.parse().ok()? })
                })
                .ok_or_else(|| format!("cannot parse the output of `job describe`: {output:?}"))?,
            NOT_FOUND => Register::default(),
            _ => return Ok(None),
        };
        let is_stale = output.err.contains("may be stale");
        if !is_stale {
            self.record(register, Call::Read, invoked, Some(Return::Read(state)));
        }
        Ok(Some((state, is_stale)))
    }

    /// Reads a register, and tries to replace that version. A stale read counts too, so that nodes without a
    /// quorum get changes.
    fn round(&mut self, register: u32) -> Result<(), String> {
        let Some((Register { version: if_version, .. }, _)) = self.read(register)? else { return Ok(()) };
        let (value, file) = (tick(), format!("{}.job", self.client.node));
        let text = format!(
            "name = 'register-{register}'\ncount = 0\n[process]\nprogram = 'sh'\narguments = ['{value}']"
        );
        self.client.launcher.write(&file, &text)?;
        let output = self.client.run(&format!("job apply {file} --if-version {if_version}"));
        let is_conflict = CONFLICTS.iter().any(|text| output.err.contains(text));
        let returned = match output.code {
            0 => Some(Return::Swapped(true)),
            FAILED if is_conflict => Some(Return::Swapped(false)),
            // The history lacks this value, so a read of it fails the check.
            FAILED => return Ok(()),
            _ => None,
        };
        self.record(register, Call::Swap { if_version, value }, value, returned);
        Ok(())
    }
}

/// The state of the registers workload.
pub(super) struct Registers {
    /// The time between two rounds.
    interval: Duration,
    next_round: Instant,
    rounds: u32,
    /// Each channel takes the number of a register only while its client is idle.
    channels: Vec<SyncSender<u32>>,
    clients: Vec<JoinHandle<Result<Recorder, String>>>,
}

impl Registers {
    /// Creates a workload for faults that last `duration` in total.
    pub(super) fn new(duration: Duration) -> Self {
        let interval = duration / (REGISTERS_MAX * ROUNDS);
        Self { interval, next_round: now(), rounds: 0, channels: Vec::new(), clients: Vec::new() }
    }
}

impl Workload for Registers {
    fn prepare(&mut self, cluster: &Cluster) -> Result<(), String> {
        for node in CONTROLS {
            let (mut recorder, (channel, registers)) = (Recorder::new(cluster, node), sync_channel(0));
            self.channels.push(channel);
            self.clients.push(thread::spawn(move || {
                registers.into_iter().try_for_each(|register| recorder.round(register)).map(|()| recorder)
            }));
        }
        Ok(())
    }

    fn step(&mut self, _: &Cluster, _: Option<&Fault>) -> Result<(), String> {
        if now() >= self.next_round {
            self.channels.iter().for_each(|channel| _ = channel.try_send(self.rounds / ROUNDS));
            (self.rounds, self.next_round) = (self.rounds + 1, now() + self.interval);
        }
        Ok(())
    }

    fn check(&mut self, _: &Cluster) -> Result<String, String> {
        self.channels.clear();
        let recorders =
            self.clients.drain(..).map(|client| client.join().map_err(|_| "a client has panicked")?);
        let mut history = History::new();
        for mut recorder in recorders.collect::<Result<Vec<Recorder>, String>>()? {
            // These reads reveal an acknowledged change that was lost, and a refused one that took effect.
            for register in 0..self.rounds.div_ceil(ROUNDS) {
                eventually("every control node serves linearizable reads", || {
                    match recorder.read(register)? {
                        Some((_, false)) => Ok(()),
                        read => Err(format!("{} returns {read:?}", recorder.client.node)),
                    }
                })?;
            }
            for (register, operations) in recorder.history {
                history.entry(register).or_default().extend(operations);
            }
        }
        for (register, operations) in &mut history {
            operations.sort_by_key(|operation| operation.invoked);
            if !is_linearizable(operations) {
                let line = |it: &Operation| {
                    format!("\n{} {}: {:?} -> {:?}", it.invoked, it.node, it.call, it.returned)
                };
                let lines: String = operations.iter().map(line).collect();
                return Err(format!(
                    "the history of the job register-{register} is not linearizable:{lines}"
                ));
            }
        }
        let count =
            |result| history.values().flatten().filter(|it| it.returned.map(|(_, it)| it) == result).count();
        let [applied, conflicts, unknown] =
            [Some(Return::Swapped(true)), Some(Return::Swapped(false)), None].map(count);
        if applied == 0 {
            return Err("no change was applied, so the history proves nothing".to_owned());
        }
        Ok(format!(
            "{} operations on {} registers are linearizable; {applied} changes were applied, {conflicts} had a \
             conflict and {unknown} had an unknown outcome",
            history.values().flatten().count(),
            history.len()
        ))
    }
}

/// Returns whether the operations on a register that did not exist at first are linearizable.
fn is_linearizable(operations: &[Operation]) -> bool {
    // Each operation is a thread of its own, because a thread cannot continue after an unknown outcome.
    let mut events = BTreeMap::new();
    for (thread, operation) in operations.iter().enumerate() {
        events.insert(operation.invoked, (thread, None));
        events.extend(operation.returned.map(|(time, value)| (time, (thread, Some(value)))));
    }
    let mut tester = LinearizabilityTester::new(Register::default());
    let is_well_formed = events.into_values().all(|(thread, returned)| match returned {
        None => tester.on_invoke(thread, operations[thread].call).is_ok(),
        Some(value) => tester.on_return(thread, value).is_ok(),
    });
    is_well_formed && tester.is_consistent()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(invoked: u64, version: u64, value: u64) -> Operation {
        let returned = Some((invoked + 1, Return::Read(Register { version, value })));
        Operation { node: "c1", call: Call::Read, invoked, returned }
    }

    /// Returns a call that creates the register, with its start time as the value.
    fn create(invoked: u64, returned: Option<(u64, bool)>) -> Operation {
        let returned = returned.map(|(time, is_swapped)| (time, Return::Swapped(is_swapped)));
        Operation { node: "c2", call: Call::Swap { if_version: 0, value: invoked }, invoked, returned }
    }

    #[test]
    fn lost_update_and_stale_read_are_rejected() {
        assert!(is_linearizable(&[create(1, Some((3, false))), create(2, Some((4, true))), read(5, 1, 2)]));
        assert!(!is_linearizable(&[create(1, Some((3, true))), create(2, Some((4, true)))]));
        assert!(!is_linearizable(&[create(1, Some((2, true))), read(3, 0, 0)]));
    }

    #[test]
    fn unknown_change_may_take_effect_but_refused_one_must_not() {
        assert!(is_linearizable(&[create(1, None), read(2, 0, 0)]));
        assert!(is_linearizable(&[create(1, None), read(2, 0, 0), read(4, 1, 1)]));
        assert!(!is_linearizable(&[read(2, 1, 1)]));
    }
}
