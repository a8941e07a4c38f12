//! Tests the discovery strategies with real servers, sockets and files.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(all(feature = "hickory", any(feature = "multicast", feature = "registry")))]
mod beacons;
#[cfg(any(feature = "etcd", feature = "kubernetes"))]
mod certificates;
#[cfg(feature = "hickory")]
mod dns;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "kubernetes")]
mod fake_kubernetes;
#[cfg(all(feature = "hickory", feature = "file"))]
mod file;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(all(feature = "hickory", feature = "multicast"))]
mod multicast;
#[cfg(all(feature = "hickory", feature = "multicast"))]
mod multicast_netns;
#[cfg(feature = "etcd")]
mod real_etcd;
#[cfg(all(feature = "hickory", feature = "registry"))]
mod registry;
mod static_peers;
