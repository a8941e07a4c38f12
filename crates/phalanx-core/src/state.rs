//! A durable key-value map that the control nodes share, with transactions and locks.
//!
//! [`Control::state`] returns [`ClusterState`], a durable key-value map.
//!
//! - Read a [`StateEntry`], commit a [`Transaction`], follow keys with a [`StateWatch`], or hold a [`Lock`].
//! - Replication: [`StateStatus`], [`StateMode`], [`StateMember`].
//! - Errors: [`StateError`].
//!
//! [`Control::state`]: crate::Control::state

#[doc(inline)]
pub use phalanx_consensus::{
    ClusterState, Lock, StateEntry, StateError, StateMember, StateMode, StateStatus, StateWatch, Transaction,
};
