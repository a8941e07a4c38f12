//! The names under which the kernel keeps values in the node's store. Services define their own.

pub(crate) const NODE_ID: &str = "node-id";
/// The store key for the generation that the node must exceed at its next start.
pub(crate) const GENERATION: &str = "generation";
/// The store key for the generation with which this node last started. Its value can differ from that of
/// [`GENERATION`], which may have been learned from another node with the same name.
pub(crate) const BOOT: &str = "boot";
pub(crate) const ROSTER: &str = "roster";
pub(crate) const PEERS: &str = "peers";
pub(crate) const OWNER: &str = "owner";
pub(crate) const SERVED: &str = "served";
pub(crate) const METADATA: &str = "metadata";
/// The number of the format of the services' records. Absent while they are in the value [`METADATA`].
pub(crate) const RECORDS: &str = "records";
/// Present once the node has had a replica of the cluster state, which is in another file.
pub(crate) const HAD_STATE: &str = "had-state";
/// The lower bound of the default quota of the cluster state, in decimal bytes. Absent up to version 0.1.14.
pub(crate) const QUOTA_FLOOR: &str = "quota-floor";
/// The anchor of a worker or a login, and the addresses of the control nodes.
pub(crate) const BOOKMARK: &str = "bookmark";
/// A worker's certificate and private key.
pub(crate) const LOGIN: &str = "login";
