//! Sending many small files in one transfer, compared with one transfer per file.

use std::fs;
use std::path::Path;

use super::rounds::{Rounds, in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::Cluster;
use crate::report::{Bar, Row, Unit};

/// The number of files in the single transfer.
const FILES: usize = 10_000;

/// The number of files sent individually. This is enough to measure the time per file.
const INDIVIDUAL_FILES: usize = 1_000;

const FILE_BYTES: usize = 10 << 10;

const NAME: &str = "directory_10k";
const PEER: &str = "one put each";

/// Compares uploading a directory of small files in one transfer with uploading the files one at a time.
pub(super) fn directory_10k(arguments: &Arguments) -> Vec<Row> {
    let (unit, bar) = (Unit::FilesPerSecond, Bar::RatioMin(3.0));
    vec![match measure(arguments.rounds) {
        Ok(rounds) => Row::compared(NAME, PEER, unit, bar, &per_round(&rounds, Measurement::rate))
            .with_note(format!("{FILES} files together, {INDIVIDUAL_FILES} one by one")),
        Err(error) => Row::missing(NAME, PEER, unit, bar, &error.to_string()),
    }]
}

fn measure(rounds: usize) -> Result<Rounds, Failure> {
    let directory = tempfile::tempdir()?;
    let below = |name: &str| directory.path().join(name);
    let (together, apart, root) = (below("together"), below("apart"), below("root"));
    fill(&together, FILES)?;
    fill(&apart, INDIVIDUAL_FILES)?;
    fs::create_dir(&root)?;
    let mut pair = Cluster::start(1, Some(&root))?.into_pair();
    let pair = std::cell::RefCell::new(&mut pair);
    let put = |order: &Order, to: &str| -> Result<Measurement, Failure> {
        let figures = pair.borrow_mut().measure(order)?;
        // Delete the files, because replacing them would be a different workload in the next round.
        fs::remove_dir_all(root.join(to))?;
        Ok(figures)
    };
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let one = Order::PutDirectory { from: text(&together), to: "together".into() };
    let many = Order::PutEach { from: text(&apart), to: "apart".into() };
    in_turn(rounds, || put(&one, "together"), || put(&many, "apart"))
}

pub(super) fn fill(directory: &Path, count: usize) -> Result<(), Failure> {
    fs::create_dir(directory)?;
    for number in 0..count {
        // Give each file different content.
        let content = number.to_le_bytes().repeat(FILE_BYTES / size_of::<usize>());
        fs::write(directory.join(number.to_string()), content)?;
    }
    Ok(())
}
