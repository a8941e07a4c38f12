//! Packs the release as a Debian package, from the templates and maintainer scripts in `deploy/debian`.

use std::path::Path;
use std::process::Command;

use super::platform::Linkage;
use super::{LICENCES, PROGRAM, Release, files, stdout_of};
use crate::cargo::run;

/// The package's name. Debian's `phalanx` is a chess program, and 0.1.13 was released under that name too.
///
/// This package must overwrite every file of 0.1.13, including those in `/usr/share/doc/phalanx`. dpkg then drops
/// the old package without running its `prerm`, which would stop the agents. A conflict with 0.1.13 would run it.
const PACKAGE: &str = "phalanx-cluster";

/// Each file or directory of the tarball that is installed unchanged, and its path below `/usr`.
const INSTALLED: [(&str, &str); 8] = [
    (PROGRAM, "bin/phalanx"),
    ("share/man", "share/man"),
    ("share/bash-completion", "share/bash-completion"),
    ("share/fish", "share/fish"),
    ("share/zsh/site-functions", "share/zsh/vendor-completions"),
    (LICENCES[2], "share/doc/phalanx/LICENSE-THIRD-PARTY"),
    ("deploy/config", "share/doc/phalanx/examples"),
    // Not installed as a drop-in, because it relaxes the sandbox of every worker.
    ("deploy/systemd/phalanx-worker@.service.d/drivers.conf", "share/doc/phalanx/examples/drivers.conf"),
];

/// Builds the package, and returns its file name.
pub(super) fn pack(release: &Release, linkage: &Linkage) -> Result<String, String> {
    let root = release.scratch.join("deb");
    // A tilde sorts a pre-release before its release.
    let version = release.version.replacen('-', "~", 1);
    let architecture = release.architecture.debian;
    let maintainer = release.git(&["log", "-1", "--format=%cn <%ce>"])?;
    let date = release.git(&["log", "-1", "--format=%cD"])?;
    let values = [("VERSION", &*version), ("MAINTAINER", &maintainer), ("DATE", &date)];
    install(release, &root.join("usr"), &values)?;

    let installed = files::list(&root)?;
    let sums = stdout_of(Command::new("md5sum").args(&installed).current_dir(&root))?;
    files::write(&root.join("DEBIAN/md5sums"), &sums)?;
    let sizes = installed.iter().flat_map(|path| root.join(path).metadata());
    let kibibytes = sizes.map(|file| file.len().div_ceil(1024)).sum::<u64>().to_string();
    let depends = libraries(linkage);
    let computed = [("ARCHITECTURE", architecture), ("SIZE", &kibibytes), ("DEPENDS", &depends)];
    let control = release.template("debian/control", &[values, computed].concat())?;
    files::write(&root.join("DEBIAN/control"), &control)?;
    for script in ["postinst", "prerm", "postrm"] {
        let from = release.workspace.root.join("deploy/debian").join(script);
        run(Command::new("install").arg(from).arg(root.join("DEBIAN")))?;
    }

    files::normalize(&root, &release.time)?;
    let name = format!("{PACKAGE}_{version}_{architecture}.deb");
    let mut command = Command::new("dpkg-deb");
    command.args(["--root-owner-group", "-Zxz", "--build"]).arg(&root).arg(release.output.join(&name));
    stdout_of(command.env("SOURCE_DATE_EPOCH", &release.time))?;
    Ok(name)
}

/// Writes the package's files to `usr`.
fn install(release: &Release, usr: &Path, values: &[(&str, &str)]) -> Result<(), String> {
    for (from, to) in INSTALLED {
        files::copy(&release.tree.join(from), &usr.join(to))?;
    }
    let units = release.tree.join("deploy/systemd");
    for unit in files::list(&units)?.iter().filter(|path| path.extension() == Some("service".as_ref())) {
        let text = files::read(&units.join(unit))?.replace("/usr/local/bin/phalanx", "/usr/bin/phalanx");
        files::write(&usr.join("lib/systemd/system").join(unit), &text)?;
    }
    for name in ["copyright", "changelog"] {
        let text = release.template(&format!("debian/{name}"), values)?;
        files::write(&usr.join("share/doc/phalanx").join(name), &text)?;
    }
    files::copy(
        &usr.join("share/doc/phalanx/copyright"),
        &usr.join(format!("share/doc/{PACKAGE}/copyright")),
    )?;
    let compressed = ["share/man", "share/doc/phalanx/changelog", "share/doc/phalanx/LICENSE-THIRD-PARTY"];
    run(Command::new("gzip").args(["--best", "--no-name", "--recursive"]).args(compressed).current_dir(usr))
}

/// Returns the packages of the shared libraries that the executable needs, with their minimum versions.
fn libraries(linkage: &Linkage) -> String {
    let libgcc = if linkage.needs_libgcc { ", libgcc-s1" } else { "" };
    format!("libc6 (>= 2.{}){libgcc}", linkage.glibc)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_package_replaces_its_old_name_and_conflicts_only_with_the_chess_program() {
        let control = include_str!("../../../deploy/debian/control");
        assert!(control.starts_with(&format!("Package: {}\n", super::PACKAGE)));
        let relations: Vec<&str> = control.lines().skip(1).filter(|line| line.contains("phalanx")).collect();
        assert_eq!(relations, ["Replaces: phalanx (<< 1)", "Conflicts: phalanx (>= 1)"]);
    }
}
