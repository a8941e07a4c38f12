#![doc = include_str!("../README.md")]

#[doc(inline)]
pub use phalanx_node_core::*;
