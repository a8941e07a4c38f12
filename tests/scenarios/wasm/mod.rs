//! WebAssembly modules on real nodes: pushing, calling, switching versions and enforcing limits, without
//! disturbing other work.

mod guests;
mod limits;
mod persistence;
mod tasks;
mod versions;
