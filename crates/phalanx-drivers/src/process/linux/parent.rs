//! Locates the parent cgroup under which programs' cgroups are created.
//!
//! A service manager owns the cgroup tree and can delegate a service's own cgroup and its subtree to the
//! service (systemd's `Delegate=yes`). A path that starts with `./` is relative to that cgroup. In cgroup v2,
//! a cgroup that enables controllers for its children cannot contain processes, so the worker moves itself
//! into a leaf cgroup.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// The leaf cgroup into which the worker moves itself when its own cgroup is delegated.
const LEAF: &str = "phalanx-agent";

/// The parent of all programs' cgroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ParentCgroup {
    mount: PathBuf,
    path: PathBuf,
    /// The content of `/proc/self/cgroup` (cgroups(7)) if `path` is relative to the worker's own cgroup.
    /// `None` if `path` is relative to the cgroup mount point.
    own: Option<String>,
}

impl ParentCgroup {
    /// Resolves a configured cgroup path for this process. Returns `None` if it is absolute or contains `..`.
    pub(super) fn find(mount: &Path, path: &Path, own: impl FnOnce() -> io::Result<String>) -> Option<Self> {
        let is_below_own = path.components().next() == Some(Component::CurDir);
        let path: PathBuf = path.components().filter(|component| *component != Component::CurDir).collect();
        if !path.components().all(|component| matches!(component, Component::Normal(_))) {
            return None;
        }
        // Without cgroup support, no cgroup limits are set, and each run reports that.
        let own = is_below_own.then(|| own().unwrap_or_default());
        Some(Self { mount: mount.to_owned(), path, own })
    }

    /// Returns whether this parent cgroup is inside the worker's own cgroup. If so, it is removed when the
    /// worker's service stops.
    pub(super) fn is_below_own(&self) -> bool {
        self.own.is_some()
    }

    /// Returns whether the system uses the unified (v2) hierarchy.
    pub(super) fn is_unified(&self) -> bool {
        self.mount.join("cgroup.controllers").exists()
    }

    /// Returns the mount point of a v1 controller, or of the v2 hierarchy for `None`.
    pub(super) fn hierarchy(&self, controller: Option<&str>) -> PathBuf {
        controller.map_or_else(|| self.mount.clone(), |controller| self.mount.join(controller))
    }

    /// Returns the highest cgroup that this worker may modify.
    pub(super) fn top(&self, controller: Option<&str>) -> PathBuf {
        let own = self.own.as_deref().and_then(|own| group_of(own, controller)).unwrap_or_default();
        self.hierarchy(controller).join(own)
    }

    /// Returns the directory of the parent cgroup.
    pub(super) fn directory(&self, controller: Option<&str>) -> PathBuf {
        self.top(controller).join(&self.path)
    }

    /// Moves this process into a leaf cgroup, so that its own cgroup can enable controllers for children.
    pub(super) fn move_to_leaf(&self) -> io::Result<()> {
        if !self.is_below_own() || !self.is_unified() {
            return Ok(());
        }
        let leaf = self.top(None).join(LEAF);
        fs::create_dir_all(&leaf)?;
        // Writing 0 moves the writing process.
        fs::write(leaf.join("cgroup.procs"), "0")
    }
}

/// Returns a process's cgroup path without the leading `/`, from lines of the form `ID:CONTROLLERS:PATH`. The
/// controller list is empty in v2.
fn group_of(own: &str, controller: Option<&str>) -> Option<PathBuf> {
    let group = own.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next()?;
        let is_match = controllers.split(',').any(|name| name == controller.unwrap_or_default());
        fields.next().filter(|_| is_match)
    })?;
    let group = Path::new(group.trim_start_matches('/'));
    // If the path ends in the leaf cgroup, another driver in this process has already moved the process
    // there, so return the leaf's parent.
    Some(if group.ends_with(LEAF) { group.parent()? } else { group }.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "9:name=systemd:/system.slice/phalanx.service\n4:memory:/system.slice/phalanx.service\n\
                       2:cpu,cpuacct:/\n0::/system.slice/phalanx.service/phalanx-agent\n";

    fn parent(path: &str) -> Option<ParentCgroup> {
        ParentCgroup::find("/groups".as_ref(), path.as_ref(), || Ok(OWN.to_owned()))
    }

    #[test]
    fn path_is_relative_to_mount_or_own_cgroup() {
        let top = parent("phalanx/programs").unwrap();
        assert_eq!(top.directory(None), Path::new("/groups/phalanx/programs"));
        assert_eq!(top.directory(Some("memory")), Path::new("/groups/memory/phalanx/programs"));
        let own = parent("./programs").unwrap();
        assert_eq!(own.directory(None), Path::new("/groups/system.slice/phalanx.service/programs"));
        assert_eq!(own.top(Some("memory")), Path::new("/groups/memory/system.slice/phalanx.service"));
        assert_eq!(own.directory(Some("cpu")), Path::new("/groups/cpu/programs"));
        assert_eq!(
            own.directory(Some("pids")),
            Path::new("/groups/pids/programs"),
            "a hierarchy that is not listed"
        );
        assert!(own.is_below_own() && !top.is_below_own());
        for elsewhere in ["/phalanx", "a/../b", "../b", "./../b"] {
            assert_eq!(parent(elsewhere), None, "{elsewhere}");
        }
    }

    #[test]
    fn worker_moves_to_leaf_of_delegated_cgroup() {
        let mount = tempfile::tempdir().unwrap();
        let service = mount.path().join("phalanx.service");
        let find = |path: &str| {
            ParentCgroup::find(mount.path(), path.as_ref(), || Ok("0::/phalanx.service\n".to_owned()))
                .unwrap()
        };
        fs::create_dir(&service).unwrap();
        find("./programs").move_to_leaf().unwrap();
        assert!(!service.join(LEAF).exists(), "cgroup v1 needs no leaf");
        fs::write(mount.path().join("cgroup.controllers"), "memory").unwrap();
        find("programs").move_to_leaf().unwrap();
        assert!(!service.join(LEAF).exists(), "the parent is not in the worker's own cgroup");
        find("./programs").move_to_leaf().unwrap();
        assert_eq!(fs::read_to_string(service.join(LEAF).join("cgroup.procs")).unwrap(), "0");
    }
}
