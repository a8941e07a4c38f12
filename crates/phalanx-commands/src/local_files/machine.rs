//! Distinguishes this machine's files from those of other machines in a shared directory.
//!
//! Some network file systems keep locks per machine. There, a free lock shows only that no process of this machine holds it.

/// Returns a short name of this machine, for the names of the files that it locks.
#[must_use]
pub fn machine_tag() -> String {
    blake3::hash(rustix::system::uname().nodename().to_bytes()).to_hex()[..8].to_owned()
}
