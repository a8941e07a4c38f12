//! Connects a node to its peers: discovers and dials addresses, admits peers and operators, and serves each
//! link until it ends.

pub(crate) mod admission;
pub(crate) mod connectivity;
#[cfg(feature = "control")]
pub(crate) mod control_side;
pub(crate) mod dial;
pub(crate) mod dial_target;
pub(crate) mod discovery;
pub(crate) mod follower;
#[cfg(feature = "control")]
pub(crate) mod judge;
#[cfg(feature = "control")]
pub(crate) mod mesh;
pub(crate) mod node;
#[cfg(feature = "control")]
pub(crate) mod operator;
pub(crate) mod operator_counts;
#[cfg(feature = "control")]
pub(crate) mod operator_requests;
#[cfg(feature = "control")]
pub(crate) mod outdated;
#[cfg(feature = "control")]
pub(crate) mod redial;
pub(crate) mod secrets;
