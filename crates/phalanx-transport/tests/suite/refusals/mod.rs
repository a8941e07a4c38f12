//! Tests with malicious peers that speak TLS and Phalanx's ALPN protocol on real sockets. Each must be
//! refused in time with a typed error, before the admission hook is called and without creating a link.

// Test helpers may panic, like the tests themselves.

mod diallers;
mod frames;
mod limits;
mod listeners;
mod over_tcp;
mod raw;
mod relay;
mod victim;
