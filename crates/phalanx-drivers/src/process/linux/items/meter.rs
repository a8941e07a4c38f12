//! Attributes the CPU time and memory of a slot to the item that runs in it.

use std::sync::LazyLock;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use phalanx_jobs::items::ItemUsage;
use serde::{Deserialize, Serialize};

use crate::items::FIRST_SAMPLE;
use crate::process::linux::usage::own_memory;
use crate::usage::Sample;

/// The kernel's peak of a process includes the supervisor's memory before `exec`, so a smaller one says nothing.
static PEAK_BYTES_MIN: LazyLock<u64> =
    LazyLock::new(|| own_memory().map_or(u64::MAX, |bytes| bytes + (16 << 20)));

/// The kernel's totals for all processes that a supervisor has reaped.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Reaped {
    cpu: Duration,
    /// The peak of the largest process, or 0 if it is too small to know.
    peak_bytes: u64,
}

impl Reaped {
    pub(super) fn read() -> Option<Self> {
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN).ok()?;
        let cpu = Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds() as u64);
        let peak_bytes = (usage.max_rss() as u64) << 10;
        Some(Self { cpu, peak_bytes: if peak_bytes > *PEAK_BYTES_MIN { peak_bytes } else { 0 } })
    }
}

pub(super) struct Meter {
    /// The slot's CPU time before the current item, and at that item's last sample.
    base: Option<Duration>,
    total: Option<Duration>,
    /// Whether the previous item was not measured, so that the base is the current one's first sample.
    is_base_late: bool,
    reaped_peak: u64,
}

impl Meter {
    pub(super) fn new() -> Self {
        Self { base: None, total: Some(Duration::ZERO), is_base_late: false, reaped_peak: 0 }
    }

    pub(super) fn start_item(&mut self) {
        self.base = self.total.take();
        self.is_base_late = self.base.is_none();
    }

    /// Adds a sample of an item that has run for `age`.
    pub(super) fn add(&mut self, sample: Sample, age: Duration, usage: &mut ItemUsage) {
        self.total = Some(sample.cpu);
        let cpu = sample.cpu.saturating_sub(*self.base.get_or_insert(sample.cpu));
        if !self.is_base_late || age >= FIRST_SAMPLE * 10 {
            usage.cpu_us = usage.cpu_us.max(Some(cpu.as_micros() as u64));
        }
        usage.peak_memory = usage.peak_memory.max(Some(sample.memory_bytes).filter(|bytes| *bytes > 0));
    }

    /// Adds the totals after a program's exit. A new peak is that program's, even if the samples have missed it.
    pub(super) fn add_exit(&mut self, Reaped { cpu, peak_bytes }: Reaped, usage: &mut ItemUsage) {
        let memory_bytes = if peak_bytes > self.reaped_peak { peak_bytes } else { 0 };
        self.reaped_peak = self.reaped_peak.max(peak_bytes);
        self.add(Sample { cpu, memory_bytes }, Duration::ZERO, usage);
    }
}
