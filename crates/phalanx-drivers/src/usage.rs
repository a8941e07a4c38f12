//! Measures the CPU and memory usage of a running program or container, and reports it to the worker.

use std::pin::Pin;
use std::time::Duration;

use phalanx_jobs::internal::TaskUsage;
use phalanx_jobs::{JobClass, TaskContext};
use tokio::time::{Instant, sleep, timeout};

/// The delay before each of the first two samples. A task that ends sooner is never measured.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between later samples, and the timeout of each.
const INTERVAL: Duration = Duration::from_secs(5);

/// The total CPU time and the current memory of a task's processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) cpu: Duration,
    pub(crate) memory_bytes: u64,
}

/// A future that reports a task's usage until it is dropped.
pub(crate) type Reporter<'a> = Pin<Box<dyn Future<Output = !> + Send + 'a>>;

/// Returns a future that periodically calls `sample`. If that fails or hangs, the usage becomes unknown.
pub(crate) fn reporter<'a, C: JobClass, F: Future<Output = Option<Sample>> + Send>(
    cx: &'a TaskContext<C>,
    sample: impl Fn() -> F + Send + 'a,
) -> Reporter<'a> {
    Box::pin(async move {
        let mut previous: Option<(Instant, Sample)> = None;
        let mut first = [FIRST_INTERVAL; 2].into_iter();
        loop {
            sleep(first.next().unwrap_or(INTERVAL)).await;
            let sampling = timeout(INTERVAL, sample());
            let current = sampling.await.ok().flatten().map(|sample| (Instant::now(), sample));
            cx.note_usage(current.map(|current| usage(previous, current)));
            previous = current;
        }
    })
}

fn usage(previous: Option<(Instant, Sample)>, (now, sample): (Instant, Sample)) -> TaskUsage {
    // The total decreases if a process exits and its parent does not wait for it. The rate is then unknown.
    let millicores = previous.and_then(|(then, before)| {
        let used = sample.cpu.checked_sub(before.cpu)?.as_micros();
        used.checked_div(now.duration_since(then).as_millis())?.try_into().ok()
    });
    let cpu_ms = crate::timeout::milliseconds(sample.cpu);
    TaskUsage { cpu_ms, millicores, memory_bytes: sample.memory_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_rate_needs_an_earlier_and_smaller_total() {
        let start = Instant::now();
        let at = |seconds, cpu_ms| {
            let sample = Sample { cpu: Duration::from_millis(cpu_ms), memory_bytes: 7 };
            (start + Duration::from_secs(seconds), sample)
        };
        let busy = TaskUsage { cpu_ms: 8_500, millicores: Some(1_500), memory_bytes: 7 };
        assert_eq!(usage(Some(at(0, 1_000)), at(5, 8_500)), busy);
        assert_eq!(usage(Some(at(0, 1_000)), at(5, 1_000)).millicores, Some(0));
        for previous in [None, Some(at(0, 1_001)), Some(at(5, 0))] {
            assert_eq!(usage(previous, at(5, 1_000)).millicores, None, "{previous:?}");
        }
    }
}
