//! Detects the signals that were already ignored when this process started, for example under `nohup` or in a
//! shell's background job.

use tokio::signal::unix::SignalKind;

/// Returns whether this process ignores a signal. Returns `false` if `/proc` is not available.
pub(crate) fn is_ignored(signal: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    is_in(&status, signal.as_raw_value())
}

/// Returns whether the `SigIgn` mask in a proc_pid_status(5) file includes `signal`.
fn is_in(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    mask >> (signal - 1) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_parsed_from_proc_status() {
        let status = "Name:\tphalanx\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\n";
        assert!(is_in(status, 1) && is_in(status, 13));
        assert!(!is_in(status, 2) && !is_in(status, 64) && !is_in("", 1));
    }
}
