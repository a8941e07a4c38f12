//! Builds the release's Python wheel with the backend of `pyproject.toml`, around the executable of the other packages.

use std::process::Command;

use super::{LICENCES, PROGRAM, Release, files, stdout_of};

/// The libraries that the executable may need. Every manylinux platform has them.
const LIBRARIES: [&str; 7] =
    ["libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libpthread.so.0", "libgcc_s.so.1", "ld-linux"];

/// The oldest minor version of glibc 2 that Rust supports.
const OLDEST_GLIBC: u32 = 17;

/// Builds the wheel, and returns its file name. `sbom` is the name of the bill of materials.
pub(super) fn pack(release: &Release, sbom: &str) -> Result<String, String> {
    let program = release.tree.join(PROGRAM);
    let headers = stdout_of(Command::new("objdump").arg("-p").arg(&program).env("LC_ALL", "C"))?;
    let platform = format!("manylinux_2_{}_{}", glibc(&headers)?, architecture(&release.target)?);
    let info = release.scratch.join("wheel");
    files::copy(&release.tree.join(LICENCES[2]), &info.join("licenses").join(LICENCES[2]))?;
    files::copy(&release.output.join(sbom), &info.join("sboms").join(sbom))?;
    let mut command = Command::new("python3");
    command.args(["-m", "pip", "wheel", "--no-deps", "--wheel-dir"]).arg(&release.output);
    command.arg(&release.workspace.root).env("SOURCE_DATE_EPOCH", &release.time);
    command.env("PHALANX_WHEEL_PROGRAM", program).env("PHALANX_WHEEL_PLATFORM", &platform);
    stdout_of(command.env("PHALANX_WHEEL_METADATA", info))?;
    Ok(format!("{PROGRAM}-{}-py3-none-{platform}.whl", python_version(&release.version)))
}

/// Returns the architecture part of the platform tag for a target triple.
pub(super) fn architecture(target: &str) -> Result<&str, String> {
    let architecture = target.strip_suffix("-unknown-linux-gnu");
    architecture
        .filter(|name| ["x86_64", "aarch64"].contains(name))
        .ok_or_else(|| format!("cannot build packages for {target}: use Linux with glibc on x86-64 or ARM64"))
}

/// Converts a pre-release version such as `1.0.0-rc.1` to Python's form, `1.0.0rc1`.
fn python_version(version: &str) -> String {
    let (release, suffix) = version.split_once('-').unwrap_or((version, ""));
    release.to_owned() + &suffix.replace('.', "").replace("alpha", "a").replace("beta", "b")
}

/// Returns the oldest minor version of glibc 2 that can load an executable, from the output of `objdump -p`.
/// Fails if the executable needs anything that a manylinux tag does not promise.
fn glibc(headers: &str) -> Result<u32, String> {
    let refused = |name| format!("the executable needs {name}, which a manylinux platform may lack");
    for library in headers.lines().filter_map(|line| line.trim().strip_prefix("NEEDED")).map(str::trim) {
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

    #[test]
    fn pre_release_versions_are_normalized() {
        assert_eq!(["0.1.13", "1.0.0-beta.2"].map(python_version), ["0.1.13", "1.0.0b2"]);
    }
}
