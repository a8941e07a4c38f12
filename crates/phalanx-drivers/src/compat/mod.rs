//! The frozen encodings of values for which a released type or message has no field.

#[cfg(all(unix, any(feature = "docker", feature = "process")))]
pub(crate) mod environment;
#[cfg(feature = "kv")]
pub(crate) mod kv;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
pub(crate) mod os_error;
