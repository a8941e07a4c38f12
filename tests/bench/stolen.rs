//! Steal time: the CPU time that the hypervisor withheld during a measurement. Other virtual machines on the
//! host slow the benchmark down, especially operations that need several wakeups.

/// The percentage of steal time at or above which a row gets a note.
const STOLEN_MIN_PERCENT: f64 = 3.0;

/// The kernel's CPU time counters since boot, summed over all cores, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CpuTimes {
    /// Ticks spent running code on this machine.
    busy: u64,
    /// Ticks in which code was runnable but the hypervisor did not schedule the core.
    stolen: u64,
}

impl CpuTimes {
    /// Reads the current counters, or returns `None` if `/proc/stat` is unavailable.
    pub(crate) fn now() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses the first line of `/proc/stat`, whose fields are user, nice, system, idle, iowait, irq, softirq
    /// and steal.
    pub(crate) fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        let ticks: Vec<u64> = line.split_whitespace().map_while(|ticks| ticks.parse().ok()).collect();
        let [user, nice, system, _, _, interrupts, soft_interrupts, stolen, ..] = ticks[..] else {
            return None;
        };
        Some(Self { busy: user + nice + system + interrupts + soft_interrupts, stolen })
    }

    /// Returns a note for the benchmark report if the hypervisor has withheld a significant share of the CPU
    /// time (steal time) since `before`.
    pub(crate) fn note_since(self, before: Self) -> Option<String> {
        let (busy, stolen) = (self.busy.checked_sub(before.busy)?, self.stolen.checked_sub(before.stolen)?);
        let percent = 100.0 * stolen as f64 / (busy + stolen).max(1) as f64;
        (percent >= STOLEN_MIN_PERCENT)
            .then(|| format!("steal time was {percent:.0} % of the requested CPU time"))
    }
}
