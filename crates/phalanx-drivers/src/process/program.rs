//! `phalanx-supervise`: supervises one program on behalf of a worker. Started by nodes, not by users.

use std::io::Write;

fn main() -> std::process::ExitCode {
    #[cfg(target_os = "linux")]
    phalanx_drivers::process::supervise_if_asked();
    let message = "phalanx-supervise is started by a node that runs programs and is not run directly: set its \
         path in the node's policy\n";
    // If the message cannot be written, the exit code still signals the error.
    let _ = std::io::stderr().write_all(message.as_bytes());
    std::process::ExitCode::from(2)
}
