//! Connects a node to its peers: discovers and dials addresses, admits peers and operators, and serves each
//! link until it ends.

pub(crate) mod dial;
pub(crate) mod discovery;
pub(crate) mod entrance;
pub(crate) mod former_secrets;
pub(crate) mod mesh;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod operator_counts;
pub(crate) mod operator_questions;
pub(crate) mod place;
pub(crate) mod unreached;
