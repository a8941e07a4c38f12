//! Protects the agent's memory, which holds the cluster's secret.

/// Disables core dumps and keeps other processes of the same user from reading the agent's memory. Programs
/// that the agent starts are not affected.
pub(super) fn protect() {
    #[cfg(target_os = "linux")]
    let guarded = {
        use rustix::process::{DumpableBehavior, set_dumpable_behavior};
        set_dumpable_behavior(DumpableBehavior::NotDumpable)
    };
    #[cfg(not(target_os = "linux"))]
    let guarded = {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        setrlimit(Resource::Core, Rlimit { current: Some(0), ..getrlimit(Resource::Core) })
    };
    if let Err(error) = guarded {
        tracing::warn!(%error, "cannot disable core dumps: a crash may write the cluster's secret to disk");
    }
}
