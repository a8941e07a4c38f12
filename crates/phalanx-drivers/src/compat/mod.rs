//! The frozen encodings of values for which a released type or message has no field.

#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
pub(crate) mod environment;
#[cfg(feature = "kv")]
pub(crate) mod kv;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
pub(crate) mod os_error;
