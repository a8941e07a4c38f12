//! Builds the release's Python wheel with the backend of `pyproject.toml`, around the executable of the other packages.

use std::process::Command;

use super::platform::Linkage;
use super::{LICENCES, PROGRAM, Release, files, stdout_of};

/// Builds the wheel, and returns its file name. `sbom` is the name of the bill of materials.
pub(super) fn pack(release: &Release, linkage: &Linkage, sbom: &str) -> Result<String, String> {
    let program = release.tree.join(PROGRAM);
    let platform = format!("manylinux_2_{}_{}", linkage.glibc, release.architecture.name);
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

/// Converts a pre-release version such as `1.0.0-rc.1` to Python's form, `1.0.0rc1`.
fn python_version(version: &str) -> String {
    let (release, suffix) = version.split_once('-').unwrap_or((version, ""));
    release.to_owned() + &suffix.replace('.', "").replace("alpha", "a").replace("beta", "b")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_release_versions_are_normalized() {
        assert_eq!(["0.1.13", "1.0.0-beta.2"].map(python_version), ["0.1.13", "1.0.0b2"]);
    }
}
