//! Private Docker daemons, and images that need no registry.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod archive;
mod daemon;

pub use archive::{BUSYBOX, IMAGE, Image, archive, image, sha256};
pub use daemon::{Daemon, Engine};
