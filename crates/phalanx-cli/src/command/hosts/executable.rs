//! The executable of this process, which the hosts run as their worker.

use std::fs::File;
use std::io;

use crate::command::join_line::shell_word;

pub(super) fn open() -> io::Result<File> {
    if cfg!(target_os = "linux") {
        // This path stays valid if an upgrade replaces the executable.
        return File::open("/proc/self/exe");
    }
    File::open(std::env::current_exe()?)
}

pub(super) struct Executable {
    /// The operating system and the architecture, as `uname -sm` prints them.
    system: String,
    hash: blake3::Hash,
    size: u64,
}

impl Executable {
    pub(super) fn read() -> io::Result<Self> {
        let names = rustix::system::uname();
        let system = format!("{} {}", names.sysname().to_string_lossy(), names.machine().to_string_lossy());

        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(open()?)?;
        Ok(Self { system, hash: hasher.finalize(), size: hasher.count() })
    }

    /// Returns the script that runs the executable with `arguments`. With `is_shared`, the host may see this
    /// machine's files.
    pub(super) fn script(&self, arguments: &[String], is_shared: bool) -> String {
        let shared = std::env::current_exe().ok().filter(|_| is_shared).unwrap_or_default();
        // A startup file of the login shell may consume a line.
        format!(
            "\n\n\n{{\nversion={} system={} hash={:.32} size={} shared={}\nset -- {}\n{}}}\n",
            env!("CARGO_PKG_VERSION"),
            shell_word(&self.system),
            self.hash.to_hex(),
            self.size,
            shell_word(&shared.to_string_lossy()),
            arguments.iter().map(|it| shell_word(it)).collect::<Vec<_>>().join(" "),
            include_str!("launch.sh"),
        )
    }
}
