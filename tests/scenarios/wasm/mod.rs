//! WebAssembly modules on real nodes: pushing, calling, switching versions and enforcing limits, without
//! disturbing other work.

mod guests;
mod held;
mod kept;
mod tasks;
mod versions;
