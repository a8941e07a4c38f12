//! Placement benchmarks. `cargo bench -p phalanx-placement --bench placement` measures time, and
//! `cargo xtask instructions` counts instructions, which do not depend on the machine's load.

#![allow(clippy::unwrap_used, reason = "a bench may panic")]

use phalanx_base::{Address, AddressList, Generation, NodeId, RosterEntry, RosterState, RosterView};
use phalanx_placement::{Placement, Plan};

/// A benchmark: its name, and a setup function that returns the operation to repeat.
type Subject = (&'static str, fn() -> Box<dyn FnMut()>);

const SUBJECTS: &[Subject] = &[("owner-of", owner_of), ("change-of-8", change)];

fn main() {
    let arguments: Vec<String> = std::env::args().filter(|argument| argument != "--bench").skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["--subjects"] => SUBJECTS.iter().for_each(|(name, _)| println!("{name}")),
        ["--repeat", name, times] => {
            let (_, make) = SUBJECTS.iter().find(|(subject, _)| subject == name).unwrap();
            let mut subject = make();
            (0..times.parse::<u64>().unwrap()).for_each(|_| subject());
        }
        _ => divan::main(),
    }
}

#[divan::bench(args = 0..SUBJECTS.len())]
fn placement(bencher: divan::Bencher<'_, '_>, subject: usize) {
    bencher.bench_local(SUBJECTS[subject].1());
}

fn roster(nodes: usize) -> RosterView {
    let entry = |number| {
        let address: Address = format!("10.0.0.{number}:7000").parse().unwrap();
        RosterEntry {
            node: format!("control-{number}").parse().unwrap(),
            generation: Generation::from_u64(1),
            state: RosterState::Active,
            weight: 1,
            zone: format!("zone-{}", number % 3),
            addresses: AddressList::new([address]).unwrap(),
            version: 1,
        }
    };
    RosterView::new((0..nodes).map(entry).collect::<Vec<_>>())
}

/// Benchmarks looking up a worker's owner.
fn owner_of() -> Box<dyn FnMut()> {
    let (placement, worker) = (Placement::compute(&roster(8)), NodeId::new("worker-1").unwrap());
    Box::new(move || drop(divan::black_box(placement.owner_of(&worker))))
}

/// Benchmarks computing the new placement and its moves after one of eight nodes leaves.
fn change() -> Box<dyn FnMut()> {
    let (before, after) = (Placement::compute(&roster(8)), roster(7));
    Box::new(move || drop(divan::black_box(Plan::between(&before, &Placement::compute(&after)))))
}
