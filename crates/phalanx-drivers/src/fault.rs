//! Distinguishes a worker's lack of disk space, descriptors, processes or memory from other errors.

use std::error::Error;
use std::{fmt, io};

use rustix::io::Errno;

pub(crate) trait Fault: fmt::Display {
    fn lacks_resources(&self) -> bool {
        false
    }
}

impl Fault for &str {}
impl Fault for String {}

impl Fault for io::Error {
    fn lacks_resources(&self) -> bool {
        let errors = [Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NFILE, Errno::AGAIN, Errno::NOMEM];
        Errno::from_io_error(self).is_some_and(|number| errors.contains(&number))
            || self.source().and_then(|cause| cause.downcast_ref()).is_some_and(Self::lacks_resources)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Described(String, #[source] Option<io::Error>);

/// Returns an error that shows `message`, and keeps the number of its `cause`.
pub(crate) fn described(message: String, cause: io::Error) -> io::Error {
    io::Error::other(Described(message, Some(cause)))
}

/// Converts an error that has arrived as text.
pub(crate) fn reported(text: &str) -> io::Error {
    io::Error::other(Described(text.to_owned(), crate::compat::os_error::quoted_in(text)))
}
