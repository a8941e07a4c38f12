//! Network partition tests with real `phalanx` processes in network namespaces.
//!
//! Each node runs in its own namespace, connected by kernel bridges and veth pairs. No process is stopped or
//! paused; only packets are dropped. The tests run one at a time because they measure time. See the timings
//! with `cargo test -p tests namespaces:: -- --ignored --nocapture`, which includes the tests that take
//! minutes.
//!
//! These tests need Linux, root and Debian's iproute2 package.

mod advertised_address;
mod cli_output;
mod cluster;
mod ipv6;
mod isolated;
mod late_network;
mod node;
mod one_way;
mod partitions;
mod start_up;
mod test_lock;
mod two_machines;
mod without_udp;
