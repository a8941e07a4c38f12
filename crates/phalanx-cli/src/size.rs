//! Human-readable byte sizes, such as `512MiB`.

#[cfg(any(feature = "process", feature = "docker"))]
pub(crate) use phalanx_operator::forms::MemoryLimit;
pub(crate) use phalanx_operator::forms::Size;
