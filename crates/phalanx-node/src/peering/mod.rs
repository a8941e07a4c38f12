//! Connects a node to its peers: discovers and dials addresses, admits peers and operators, and serves each
//! link until it ends.

pub(crate) mod admission;
pub(crate) mod connectivity;
pub(crate) mod dial;
pub(crate) mod dial_target;
pub(crate) mod discovery;
pub(crate) mod follower;
pub(crate) mod judge;
pub(crate) mod mesh;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod operator_counts;
pub(crate) mod operator_requests;
pub(crate) mod outdated;
pub(crate) mod redial;
pub(crate) mod secrets;
