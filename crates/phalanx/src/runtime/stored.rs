//! The names under which a node keeps values in its store.

pub(crate) const NODE_ID: &str = "node-id";
/// The generation that the next boot must exceed.
pub(crate) const GENERATION: &str = "generation";
/// The generation of this node's last boot. [`GENERATION`] may instead come from another node with the same
/// name.
pub(crate) const BOOT: &str = "boot";
pub(crate) const ROSTER: &str = "roster";
pub(crate) const PEERS: &str = "peers";
pub(crate) const OWNER: &str = "owner";
pub(crate) const SERVED: &str = "served";
pub(crate) const METADATA: &str = "metadata";
pub(crate) const HOSTED: &str = "hosted";
/// The retained messages of topics.
pub(crate) const RETAINED: &str = "retained";
/// A worker's certificate and private key.
pub(crate) const LOGIN: &str = "login";
/// The persistent drain, which survives a restart.
pub(crate) const DRAIN: &str = "drain";
