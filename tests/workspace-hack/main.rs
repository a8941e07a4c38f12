//! An empty program, because cargo requires a target. `Cargo.toml` explains the package.

fn main() {}
