//! Limits on the number of nodes that this crate tracks.

/// The maximum number of records in a roster: twice the 128 control nodes of the largest cluster, which
/// leaves space for as many departed nodes.
pub const ROSTER_NODES_MAX: usize = 256;

/// The maximum number of members in the failure detector, including down ones. When the table is full, the
/// member that has been down the longest is evicted first.
pub const MEMBERS_MAX: usize = ROSTER_NODES_MAX;
