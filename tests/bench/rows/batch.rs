//! Compares batches with `xargs`, GNU parallel, HyperQueue and Dask.

use super::script::{self, DASK, Target};
use crate::arguments::Arguments;
use crate::report::{Bar, Row, Unit};

const ROWS: [Target; 16] = [
    ("batch_values/hyperqueue", "hyperqueue", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_values/parallel", "parallel", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_values/dask", "dask", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_files/hyperqueue", "hyperqueue", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_files/parallel", "parallel", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_files/dask", "dask", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_cpu/hyperqueue", "hyperqueue", Unit::CpuMicrosecondsPerItem, Bar::RatioMax(0.75)),
    ("batch_cpu/xargs", "xargs", Unit::CpuMicrosecondsPerItem, Bar::RatioMax(2.5)),
    ("batch_pool/rate", "", Unit::ItemsPerSecond, Bar::ValueMin(20_000.0)),
    ("batch_pool/dask", "dask", Unit::ItemsPerSecond, Bar::RatioMin(10.0)),
    ("batch_first", "", Unit::Milliseconds, Bar::ValueMax(100.0)),
    ("batch_million/cpu", "100,000 items", Unit::CpuMicrosecondsPerItem, Bar::RatioMax(1.2)),
    ("batch_million/memory", "", Unit::Mebibytes, Bar::ValueMax(200.0)),
    ("batch_million/submit", "", Unit::Milliseconds, Bar::ValueMax(1_000.0)),
    ("batch_busy", "", Unit::PercentOfSlots, Bar::ValueMin(97.0)),
    ("batch_failover", "", Unit::Milliseconds, Bar::ValueMax(5_000.0)),
];

pub(super) fn batch(arguments: &Arguments) -> Vec<Row> {
    script::rows(arguments, "batch.py", &["hyperqueue==0.27.0", DASK], &ROWS)
}
