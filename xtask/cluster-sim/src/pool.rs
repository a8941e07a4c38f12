//! A pool of child processes that run seeds. There is one per core, and each gets the next seed when it
//! finishes one.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use phalanx_sim::ONLY;

use crate::options::Options;
use crate::seed::SeedResult;

/// The capacity of the channels that carry results.
const RESULTS_MAX: usize = 64;

/// Runs `seeds` in child processes, with `mutant` enabled if there is one. Calls `each` with every result in
/// order of completion, and kills the remaining runs when it returns false.
pub(crate) fn run(
    options: &Options,
    mutant: Option<&str>,
    seeds: impl Iterator<Item = u64> + Send,
    mut each: impl FnMut(SeedResult) -> bool,
) -> Result<(), String> {
    let (seeds, is_cancelled) = (Mutex::new(seeds), &AtomicBool::new(false));
    let (sender, results) = sync_channel(RESULTS_MAX);
    std::thread::scope(|scope| {
        let mut workers = Vec::new();
        for _ in 0..options.jobs {
            let (seeds, sender) = (&seeds, sender.clone());
            workers.push(scope.spawn(move || work(options, mutant, seeds, &sender, is_cancelled)));
        }
        drop(sender);
        for result in &results {
            if !each(result) {
                break;
            }
        }
        // Closing the channel makes the worker threads exit.
        drop(results);
        is_cancelled.store(true, Ordering::Relaxed);
        for worker in workers {
            worker.join().map_err(|_| "a thread panicked".to_owned())??;
        }
        Ok(())
    })
}

/// Feeds seeds to one child process, until they run out or the result channel closes.
fn work(
    options: &Options,
    mutant: Option<&str>,
    seeds: &Mutex<impl Iterator<Item = u64>>,
    results: &SyncSender<SeedResult>,
    is_cancelled: &AtomicBool,
) -> Result<(), String> {
    let next = || seeds.lock().unwrap_or_else(std::sync::PoisonError::into_inner).next();
    let mut process = Process::start(options, mutant)?;
    while let Some(seed) = next() {
        let Some(result) = process.run(seed, is_cancelled)? else { break };
        if result.hash.is_empty() {
            // An empty hash means that the process crashed or was killed, so start a new one.
            process = Process::start(options, mutant)?;
        }
        if results.send(result).is_err() {
            break;
        }
    }
    Ok(())
}

/// The time limit per simulated minute, which catches runs that are stuck in a loop. It is about a hundred
/// times what a simulated minute usually takes.
///
/// The limit applies to CPU time where the platform reports it, because other programs may compete for the
/// cores.
const MINUTE_TIME_MAX: Duration = Duration::from_secs(if cfg!(debug_assertions) { 100 } else { 20 });

/// The interval at which a child's CPU time and its cancellation are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a child may go without using any CPU time before it counts as hung.
const STALL_MAX: Duration = Duration::from_secs(120);

struct Process {
    child: Child,
    #[cfg(not(target_os = "linux"))]
    started: crate::Stopwatch,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    time_limit: Duration,
}

impl Process {
    fn start(options: &Options, mutant: Option<&str>) -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut command = Command::new(program);
        command.args(["--child", "--scenario", &options.scenario, "--minutes", &options.minutes.to_string()]);
        if options.mutants {
            command.arg("--mutants");
        }
        if let Some(only) = &options.only {
            command.env(ONLY, only);
        }
        if let Some(mutant) = mutant {
            command.env("PHALANX_PLANTED", mutant);
        }
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| format!("cannot start a simulator process: {error}"))?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let output = BufReader::new(output.ok_or("the simulator process has no stdout pipe")?);
        let (sender, lines) = sync_channel(RESULTS_MAX);
        // This thread exits when the child's stdout closes.
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let minutes = u32::try_from(options.minutes).unwrap_or(u32::MAX);
        Ok(Self {
            child,
            #[cfg(not(target_os = "linux"))]
            started: crate::now(),
            input,
            lines,
            time_limit: MINUTE_TIME_MAX.saturating_mul(minutes),
        })
    }

    /// Runs one seed. Returns `None` if the run is cancelled.
    fn run(&mut self, seed: u64, is_cancelled: &AtomicBool) -> Result<Option<SeedResult>, String> {
        let input = self.input.as_mut().ok_or("the simulator process has no stdin pipe")?;
        writeln!(input, "{seed}").and_then(|()| input.flush()).map_err(|error| error.to_string())?;
        let (begun, mut last, mut stalled) = (self.cpu_time(), self.cpu_time(), Duration::ZERO);
        let mut unexplained = None;
        loop {
            match self.lines.recv_timeout(POLL_INTERVAL) {
                Ok(line) => {
                    let result: SeedResult = serde_json::from_str(&line)
                        .map_err(|error| format!("cannot parse the result of seed {seed}: {error}"))?;
                    if !result.is_explained_later {
                        return Ok(Some(result));
                    }
                    unexplained = Some(SeedResult { hash: String::new(), ..result });
                }
                Err(RecvTimeoutError::Disconnected) => {
                    let broken = || SeedResult::broken(seed, "the simulator process crashed");
                    return Ok(Some(unexplained.unwrap_or_else(broken)));
                }
                Err(RecvTimeoutError::Timeout) if is_cancelled.load(Ordering::Relaxed) => {
                    let _ = self.child.kill();
                    return Ok(None);
                }
                Err(RecvTimeoutError::Timeout) => {
                    let used = self.cpu_time();
                    stalled = if used == last { stalled + POLL_INTERVAL } else { Duration::ZERO };
                    last = used;
                    if used.saturating_sub(begun) > self.time_limit || stalled > STALL_MAX {
                        let _ = self.child.kill();
                        let broken = || SeedResult::broken(seed, "the simulation hung, and was killed");
                        return Ok(Some(unexplained.unwrap_or_else(broken)));
                    }
                }
            }
        }
    }

    /// Returns the child's CPU time on Linux, and the real time since it started on other platforms.
    fn cpu_time(&self) -> Duration {
        #[cfg(target_os = "linux")]
        {
            use nix::{time::ClockId, unistd::Pid};
            let process = Pid::from_raw(self.child.id().cast_signed());
            let clock = ClockId::pid_cpu_clock_id(process).and_then(ClockId::now);
            clock.map_or(Duration::ZERO, Duration::from)
        }
        #[cfg(not(target_os = "linux"))]
        self.started.elapsed()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ = self.child.wait();
    }
}
