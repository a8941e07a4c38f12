//! Links a debug executable at a fixed address, which halves its start-up time.
//!
//! Without optimization, the executable has half a million relocations, and the tests start it many thousand times. Release
//! builds stay position-independent.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let variable = |name| env::var(name).unwrap_or_default();
    let is_dynamic_glibc = variable("TARGET").ends_with("-linux-gnu")
        && !variable("CARGO_CFG_TARGET_FEATURE").contains("crt-static");
    if variable("PROFILE") == "debug" && is_dynamic_glibc {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
