//! Compares batches with `xargs`, GNU parallel, HyperQueue and Dask.

use super::script::{self, DASK, Target};
use crate::arguments::Arguments;
use crate::report::{Bar, Row, Unit};

const ROWS: [Target; 30] = [
    ("batch_values/hyperqueue", "hyperqueue", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_values/parallel", "parallel", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_values/dask", "dask", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_files/hyperqueue", "hyperqueue", Unit::ItemsPerSecond, Bar::RatioMin(0.5)),
    ("batch_files/parallel", "parallel", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_files/dask", "dask", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_files/cpu", "xargs", Unit::CpuMicrosecondsPerItem, Bar::Reported),
    ("batch_files/disk", "", Unit::TimesTheInput, Bar::ValueMax(3.6)),
    ("batch_files/in_place", "hyperqueue", Unit::ItemsPerSecond, Bar::RatioMin(1.0)),
    ("batch_files/in_place_traffic", "", Unit::TimesTheInput, Bar::ValueMax(0.05)),
    ("batch_small/hyperqueue", "hyperqueue", Unit::ItemsPerSecond, Bar::RatioMin(0.6)),
    ("batch_small/parallel", "parallel", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_small/dask", "dask", Unit::ItemsPerSecond, Bar::Reported),
    ("batch_small/cpu", "xargs", Unit::CpuMicrosecondsPerItem, Bar::Reported),
    ("batch_small/disk", "", Unit::TimesTheInput, Bar::ValueMax(4.5)),
    ("batch_small/in_place", "hyperqueue", Unit::ItemsPerSecond, Bar::RatioMin(1.2)),
    ("batch_small/in_place_traffic", "", Unit::TimesTheInput, Bar::Reported),
    ("batch_rerun/read", "", Unit::TimesTheInput, Bar::ValueMax(0.1)),
    ("batch_rerun/time", "first run", Unit::Milliseconds, Bar::Reported),
    ("batch_gap", "", Unit::Milliseconds, Bar::ValueMax(25.0)),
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
