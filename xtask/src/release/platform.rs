//! The systems for which packages are built, and the libraries that an executable needs there.

use std::path::Path;
use std::process::Command;

use super::stdout_of;

/// The minor version of glibc 2 against which a release is linked. RHEL 8 and Debian 10 have it.
pub(super) const GLIBC: u32 = 28;

/// The libraries that the executable may need. Every manylinux platform has them.
const LIBRARIES: [&str; 7] =
    ["libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libpthread.so.0", LIBGCC, "ld-linux"];
const LIBGCC: &str = "libgcc_s.so.1";

/// The oldest minor version of glibc 2 that Rust supports.
const OLDEST_GLIBC: u32 = 17;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Architecture {
    /// The name in Rust, Python and `uname`.
    pub(super) name: &'static str,
    pub(super) debian: &'static str,
}

impl Architecture {
    pub(super) const ALL: [Self; 2] =
        [Self { name: "x86_64", debian: "amd64" }, Self { name: "aarch64", debian: "arm64" }];

    pub(super) fn is_native(self) -> bool {
        self.name == std::env::consts::ARCH
    }

    pub(super) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.name)
    }

    /// Returns a program of binutils, such as `strip`.
    pub(super) fn binutil(self, program: &str) -> Command {
        Command::new(format!("{}-linux-gnu-{program}", self.name))
    }

    /// Returns the command that runs an executable of this architecture, in an emulator if necessary.
    pub(super) fn run(self, program: &Path) -> Command {
        if self.is_native() {
            return Command::new(program);
        }
        let mut qemu = Command::new(format!("qemu-{}", self.name));
        qemu.arg("-L").arg(format!("/usr/{}-linux-gnu", self.name)).arg(program);
        qemu
    }

    /// Returns a probe and an install command for each tool that the methods above use.
    pub(super) fn tools(self) -> Vec<(String, String)> {
        let Self { name, debian } = self;
        let binutils = format!("apt-get install binutils-{}-linux-gnu", name.replace('_', "-"));
        let mut tools = vec![(format!("{name}-linux-gnu-strip --version"), binutils)];

        if !self.is_native() {
            let probe = format!("qemu-{name} --version && ls /usr/{name}-linux-gnu/lib/libc.so.6");
            tools.push((probe, format!("apt-get install qemu-user libc6-{debian}-cross")));
        }
        tools
    }
}

/// The shared libraries that an executable needs.
pub(super) struct Linkage {
    /// The oldest minor version of glibc 2 that can load the executable.
    pub(super) glibc: u32,
    pub(super) needs_libgcc: bool,
}

impl Linkage {
    pub(super) fn of(program: &Path, architecture: Architecture) -> Result<Self, String> {
        let headers = stdout_of(architecture.binutil("objdump").arg("-p").arg(program).env("LC_ALL", "C"))?;
        Ok(Self { glibc: glibc(&headers)?, needs_libgcc: libraries(&headers).any(|name| name == LIBGCC) })
    }
}

fn libraries(headers: &str) -> impl Iterator<Item = &str> {
    headers.lines().filter_map(|line| line.trim().strip_prefix("NEEDED")).map(str::trim)
}

/// Returns the oldest minor version of glibc 2 that can load an executable, from the output of `objdump -p`.
/// Fails if the executable needs anything that a manylinux tag does not promise.
fn glibc(headers: &str) -> Result<u32, String> {
    let refused = |name| format!("the executable needs {name}, which a manylinux platform may lack");
    for library in libraries(headers) {
        if !LIBRARIES.iter().any(|allowed| library.starts_with(allowed)) {
            return Err(refused(library));
        }
    }
    let (_, references) = headers.split_once("Version References:").ok_or("the executable lacks glibc")?;
    let references = references.lines().filter(|line| line.trim().starts_with("0x"));
    let mut oldest = OLDEST_GLIBC;
    for version in references.filter_map(|line| line.split(' ').next_back()) {
        match version.strip_prefix("GLIBC_2.").and_then(|rest| rest.split('.').next()?.parse().ok()) {
            Some(minor) => oldest = oldest.max(minor),
            None if version.starts_with("GCC_3.") || version.starts_with("GCC_4.") => {}
            None => return Err(refused(version)),
        }
    }
    Ok(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADERS: &str = "Dynamic Section:\n  NEEDED               libc.so.6\n\nVersion References:
  required from libgcc_s.so.1:\n    0x09276060 0x00 28 GCC_4.2.0
  required from libc.so.6:\n    0x069691b4 0x00 02 GLIBC_2.34\n    0x0d696919 0x00 16 GLIBC_2.9\n";

    #[test]
    fn tag_names_the_newest_glibc_that_the_executable_needs() {
        assert_eq!(glibc(HEADERS), Ok(34));
        assert_eq!(glibc(&HEADERS.replace("2.34", "2.2.5")), Ok(OLDEST_GLIBC));
    }

    #[test]
    fn executable_that_needs_more_than_manylinux_is_refused() {
        for (old, new) in
            [("libc.so.6", "libssl.so.3"), ("GLIBC_2.9", "GLIBC_PRIVATE"), ("GCC_4.2", "GCC_12.0")]
        {
            assert!(glibc(&HEADERS.replace(old, new)).is_err_and(|error| error.contains(new)), "{new}");
        }
    }
}
