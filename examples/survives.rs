//! Testing a job class with fault injection. Each seed simulates a whole cluster on one thread in virtual
//! time. Nodes crash, are partitioned, pause and leave while parcels are booked. The example checks that no
//! parcel is booked twice and that all of Phalanx's guarantees hold.
//!
//! ```text
//! cargo run -p examples --bin survives
//! PHALANX_SIM_SEED=7 cargo run -p examples --bin survives
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx::CallOptions;
use phalanx::prelude::*;
use phalanx_sim as sim;
use sim::{Class, Cluster, Faults, Report, properties};

const CONTROLS: usize = 3;
const WORKERS: usize = 2;

/// How long faults are injected in each simulation.
const FAULT_TIME: Duration = Duration::from_secs(20);

/// The seeds to run if `PHALANX_SIM_SEED` is not set.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=3;

job_class! {
    /// A job class whose request books the parcel with the given number.
    struct Booking = "booking", version 1 { request: u64 => () }
}

/// The number of times that each parcel was booked. Like an external database, it survives node crashes.
#[derive(Clone, Default)]
struct Book(Arc<Mutex<BTreeMap<u64, u32>>>);

impl Book {
    fn record(&self, parcel: u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(parcel).or_default() += 1;
    }

    fn times(&self, parcel: u64) -> u32 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&parcel).copied().unwrap_or_default()
    }
}

/// The request handler, which runs on the workers.
impl JobHandler<Booking> for Book {
    async fn request(&self, _: RequestContext, parcel: u64) -> Result<(), Nothing> {
        self.record(parcel);
        // Leave time for a crash between the side effect and the response.
        tokio::time::sleep(Duration::from_millis(20)).await;
        Ok(())
    }
}

/// The number of calls with each outcome, as seen by the caller.
#[derive(Clone, Default)]
struct Outcomes(Arc<Mutex<BTreeMap<&'static str, u32>>>);

impl Outcomes {
    fn count(&self, outcome: &'static str) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(outcome).or_default() += 1;
    }
}

fn main() {
    let chosen = std::env::var(sim::SEED).ok().and_then(|seed| seed.parse().ok());
    for seed in chosen.map_or(SEEDS, |seed| seed..=seed) {
        let (book, outcomes) = (Book::default(), Outcomes::default());
        let report = simulate(seed, &book, &outcomes);
        show(&report, &outcomes);
        assert!(report.is_good(), "{}", sim::explain(&report));
    }
}

/// Simulates one cluster for `FAULT_TIME` with faults, and then for two minutes without.
fn simulate(seed: u64, book: &Book, outcomes: &Outcomes) -> Report {
    let classes = [Class::Crash, Class::LostDisk, Class::Partition, Class::Pause, Class::Loss, Class::Leave];
    let handler = book.clone();
    sim::cluster()
        .controls(CONTROLS)
        .workers(WORKERS)
        .faults(Faults::only(classes).episodes_per_minute(18.0))
        .fault_time(FAULT_TIME)
        // Also run the simulator's built-in job class, which exercises calls, tasks, events and transfers.
        .probed()
        .worker(move |builder, _| builder.job::<Booking>(handler.clone()))
        .run_seed(seed, async |cluster| book_parcels(&cluster, book, outcomes).await)
}

async fn book_parcels(cluster: &Cluster, book: &Book, outcomes: &Outcomes) {
    let mut parcel = 0;
    while cluster.elapsed() < FAULT_TIME {
        parcel += 1;
        let worker: NodeId =
            format!("worker-{}", parcel as usize % WORKERS + 1).parse().expect("the worker name is valid");
        let options = CallOptions { deadline: Duration::from_secs(3), ..CallOptions::default() };
        let result = cluster.any_control().worker(&worker).with(options).request::<Booking>(parcel).await;
        match result {
            Ok(()) => {
                assert_eq!(book.times(parcel), 1, "parcel {parcel} should be booked once");
                outcomes.count("booked");
            }
            Err(CallError::NotExecuted(_)) => {
                assert_eq!(book.times(parcel), 0, "parcel {parcel} should not be booked");
                outcomes.count("not booked");
            }
            Err(_) => {
                assert!(book.times(parcel) <= 1, "parcel {parcel} should be booked at most once");
                outcomes.count("outcome unknown");
            }
        }
        cluster.sleep(Duration::from_millis(100)).await;
    }
}

fn show(report: &Report, outcomes: &Outcomes) {
    println!("seed {}: {CONTROLS} control nodes and {WORKERS} workers", report.seed);
    for (_, episode) in &report.episodes {
        println!("  {episode}");
    }
    let outcomes = outcomes.0.lock().unwrap_or_else(PoisonError::into_inner);
    let outcomes: Vec<String> =
        outcomes.iter().map(|(outcome, count)| format!("{count} {outcome}")).collect();
    println!("  parcels: {}", outcomes.join(", "));
    let counts = &report.counts;
    println!("  calls: {} made, {} completed", counts.calls, counts.calls_done);
    println!(
        "  events: {} in total, {} redelivered after a failure; gaps: {}",
        counts.events, counts.events_again, counts.gaps
    );
    println!("  ownership grants: {} in total, {} by handover", counts.grants, counts.handovers);
    println!(
        "  {} datagrams in {} simulated seconds, hash {}",
        report.datagrams,
        report.simulated.as_secs(),
        &report.hash[..8]
    );
    println!(
        "  properties checked: {}; violations: {}\n",
        properties::name::ALL.len(),
        report.violations.len()
    );
}
