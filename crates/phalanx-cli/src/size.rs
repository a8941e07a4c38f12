//! Human-readable byte sizes, such as `512MiB`.

pub(crate) use phalanx_operator::forms::Size;
