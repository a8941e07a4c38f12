//! Batches with files, on hosts of the lab's virtual network: compared with rsync, `xargs` and GNU parallel.

use std::process::Command;

use test_kit::Network;

use super::script::{self, Round, Target};
use crate::Failure;
use crate::arguments::Arguments;
use crate::report::{Bar, Row, Unit};

/// A client, three control nodes and fifteen workers.
const HOSTS: usize = 19;

const ROWS: [Target; 14] = [
    ("files_far/upload", "rsync", Unit::Milliseconds, Bar::RatioMax(1.5)),
    ("files_far/download", "rsync", Unit::Milliseconds, Bar::RatioMax(1.5)),
    ("files_cpu/small", "xargs", Unit::CpuMicrosecondsPerItem, Bar::RatioMax(4.0)),
    ("files_local/small", "parallel", Unit::Milliseconds, Bar::RatioMax(0.7)),
    ("files_local/large", "parallel", Unit::Milliseconds, Bar::RatioMax(1.5)),
    ("files_share", "", Unit::TimesTheInput, Bar::ValueMax(1.0)),
    ("files_cached", "", Unit::TimesTheInput, Bar::ValueMax(0.01)),
    ("files_control", "", Unit::TimesTheInput, Bar::ValueMax(0.1)),
    ("files_repeat", "", Unit::TimesTheInput, Bar::ValueMax(0.01)),
    ("files_resume", "", Unit::TimesTheInput, Bar::ValueMax(1.1)),
    ("files_cpu/large", "0.1.13", Unit::CpuMicrosecondsPerItem, Bar::Reported),
    ("files_cpu/large_relayed", "0.1.13", Unit::CpuMicrosecondsPerItem, Bar::Reported),
    ("files_fanout", "3 workers", Unit::Milliseconds, Bar::RatioMax(2.0)),
    ("files_scale", "3 workers", Unit::MebibytesPerSecond, Bar::RatioMin(2.0)),
];

pub(super) fn files(arguments: &Arguments) -> Vec<Row> {
    script::tabulate(arguments, measure(arguments), &ROWS)
}

fn measure(arguments: &Arguments) -> Result<Vec<Round>, Failure> {
    let mut python = Command::new("python3");
    // The local rows need no network, and the script skips the others by name.
    let network = Network::temporary(1).inspect_err(|error| eprintln!("bench: {error}"));
    if let Ok(network) = &network {
        let describe = |it: test_kit::Host| format!("{} {} {}\n", it.namespace.name(), it.ip, it.port);
        let hosts: Result<String, _> = (0..HOSTS).map(|_| network.add_host(0).map(describe)).collect();
        python = Command::new("env");
        python.args(network.switches().wrapper()).arg("python3").env("BENCH_HOSTS", hosts?);
    }
    python.envs(arguments.released.iter().map(|path| ("BENCH_RELEASED", path)));
    script::run(python, "files.py", arguments)
}
