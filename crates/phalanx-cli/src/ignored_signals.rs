//! Detects the signals that were already ignored when this process started, for example under `nohup` or in a
//! shell's background job.

use std::process::Command;

use tokio::signal::unix::SignalKind;

/// Returns whether this process ignores a signal.
pub(crate) fn is_ignored(signal: SignalKind) -> bool {
    let signal = signal.as_raw_value();
    match std::fs::read_to_string("/proc/self/status") {
        Ok(status) => is_in(&status, signal),
        Err(_) => is_inherited_by(Command::new("/bin/sh"), signal),
    }
}

/// Asks a shell, on a system without `/proc`. POSIX forbids a shell to trap a signal that its parent ignores.
fn is_inherited_by(mut shell: Command, signal: i32) -> bool {
    let script = format!("trap 'exit 1' {signal}; kill -{signal} $$; exit 0");
    shell.args(["-c", &script]).output().is_ok_and(|output| output.status.success())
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
    fn shell_reports_the_signals_that_its_parent_ignores() {
        let under_nohup = |signal: SignalKind| {
            let mut nohup = Command::new("nohup");
            nohup.arg("/bin/sh");
            is_inherited_by(nohup, signal.as_raw_value())
        };

        assert!(under_nohup(SignalKind::hangup()));
        assert!(!under_nohup(SignalKind::terminate()));
    }

    #[test]
    fn ignored_signals_are_parsed_from_proc_status() {
        let status = "Name:\tphalanx\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\n";
        assert!(is_in(status, 1) && is_in(status, 13));
        assert!(!is_in(status, 2) && !is_in(status, 64) && !is_in("", 1));
    }
}
