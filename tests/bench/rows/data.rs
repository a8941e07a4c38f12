//! Writing objects with three replicas. A large object is compared with sending a file to three workers, and
//! small objects with `rsync`.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use tokio::time::Instant;

use super::directory::fill;
use super::rounds::{Rounds, in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::content::Content;
use crate::install::program;
use crate::order::{Measurement, Order};
use crate::peers::Stores;
use crate::report::{Bar, Row, Unit};

const LARGE_BYTES: u64 = 1 << 30;

/// The number of 10 KiB objects.
const SMALL: usize = 10_000;

/// The number of directories that `rsync` fills in parallel.
const DESTINATIONS: usize = 3;

/// Compares writing a 1 GiB object with sending the same file to three workers.
pub(super) fn data_1gib(arguments: &Arguments) -> Vec<Row> {
    let (name, peer, unit, bar) = ("data_1gib", "cp", Unit::MebibytesPerSecond, Bar::RatioMin(0.8));
    vec![match large(arguments.rounds) {
        Ok(rounds) => {
            Row::compared(name, peer, unit, bar, &per_round(&rounds, Measurement::mebibytes_per_second))
        }
        Err(error) => Row::missing(name, peer, unit, bar, &error.to_string()),
    }]
}

/// Compares writing 10,000 objects with copying 10,000 files to three directories with `rsync`.
pub(super) fn data_10k(arguments: &Arguments) -> Vec<Row> {
    let (name, peer, unit, bar) = ("data_10k", "rsync", Unit::FilesPerSecond, Bar::RatioMin(3.0));
    vec![match small(arguments.rounds) {
        Ok(rounds) => Row::compared(name, peer, unit, bar, &per_round(&rounds, Measurement::rate)),
        Err(error) => Row::missing(name, peer, unit, bar, &error.to_string()),
    }]
}

fn large(rounds: usize) -> Result<Rounds, Failure> {
    let scratch = tempfile::tempdir()?;
    let source = scratch.path().join("source");
    fs::create_dir(&source)?;
    let mut file = fs::File::create(source.join("large"))?;
    Content::new().chunks(LARGE_BYTES).try_for_each(|chunk| std::io::Write::write_all(&mut file, &chunk))?;
    file.sync_all()?;
    let stores = RefCell::new(start_warm(scratch.path())?);
    let from = source.to_string_lossy().into_owned();
    let mut round = 0;
    let object = || {
        round += 1;
        let to = format!("large-{round}");
        stores.borrow_mut().measure(&Order::PutObjects { from: from.clone(), to })
    };
    let sent = || {
        let figures =
            stores.borrow_mut().measure(&Order::FanOut { from: from.clone(), to: "sent".into() })?;
        // Delete the files, because replacing them would be a different workload in the next round.
        for worker in fs::read_dir(scratch.path().join("workers"))? {
            fs::remove_dir_all(worker?.path().join("data/sent"))?;
        }
        Ok(figures)
    };
    in_turn(rounds, object, sent)
}

fn small(rounds: usize) -> Result<Rounds, Failure> {
    let rsync = program("rsync").ok_or("rsync is not installed")?;
    let scratch = tempfile::tempdir()?;
    let source = scratch.path().join("source");
    fill(&source, SMALL)?;
    let mut stores = start_warm(scratch.path())?;
    let from = source.to_string_lossy().into_owned();
    let mut round = 0;
    let objects = || {
        round += 1;
        stores.measure(&Order::PutObjects { from: from.clone(), to: format!("small-{round}") })
    };
    in_turn(rounds, objects, || by_rsync(&rsync, &source, scratch.path()))
}

/// Starts the storage cluster and warms it up.
fn start_warm(scratch: &Path) -> Result<Stores, Failure> {
    let mut stores = Stores::start(&scratch.join("workers"))?;
    let first = scratch.join("first");
    fill(&first, 100)?;
    stores.measure(&Order::PutObjects { from: first.to_string_lossy().into_owned(), to: "first".into() })?;
    Ok(stores)
}

fn by_rsync(rsync: &Path, source: &Path, scratch: &Path) -> Result<Measurement, Failure> {
    let directories: Vec<_> =
        (0..DESTINATIONS).map(|number| scratch.join(format!("rsync-{number}"))).collect();
    let begin = Instant::now();
    let started = directories.iter().map(|directory| {
        Command::new(rsync).args(["--recursive", "--fsync"]).args([source, directory]).spawn()
    });
    let started = started.collect::<Result<Vec<Child>, _>>()?;
    for mut copying in started {
        if !copying.wait()?.success() {
            return Err("rsync failed".into());
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    directories.iter().try_for_each(fs::remove_dir_all)?;
    Ok(Measurement { calls: SMALL as f64, seconds, ..Measurement::default() })
}
