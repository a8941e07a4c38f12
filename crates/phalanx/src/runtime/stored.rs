//! The names in the store.

pub(crate) const NODE_ID: &str = "node-id";
/// The next boot gets a number above this one.
pub(crate) const GENERATION: &str = "generation";
/// The last boot of this node. The number above may be that of another node of its name.
pub(crate) const BOOT: &str = "boot";
pub(crate) const ROSTER: &str = "roster";
pub(crate) const PEERS: &str = "peers";
pub(crate) const OWNER: &str = "owner";
pub(crate) const SERVED: &str = "served";
pub(crate) const METADATA: &str = "metadata";
pub(crate) const HOSTED: &str = "hosted";
/// The last words of topics.
pub(crate) const RETAINED: &str = "retained";
/// The passport of a worker, with its key.
pub(crate) const LOGIN: &str = "login";
/// The drain that outlasts a restart.
pub(crate) const DRAIN: &str = "drain";
