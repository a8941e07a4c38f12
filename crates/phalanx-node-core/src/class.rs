//! Declares the built-in job classes through which the services of different nodes exchange requests.

/// Declares a built-in job class of version 1 whose requests and replies are bytes in the service's own
/// encoding. The name is part of the wire format, and must start with `phalanx.`.
///
/// A node that lacks the class, such as one of an older version, refuses its requests as an unknown class.
#[doc(hidden)]
#[macro_export]
macro_rules! builtin_class {
    ($(#[$attribute:meta])* $visibility:vis $class:ident = $name:literal) => {
        $(#[$attribute])*
        $visibility enum $class {}

        impl ::phalanx_jobs::JobClass for $class {
            const NAME: &'static str = $name;
            const VERSION: u32 = 1;
            type Request = ::bytes::Bytes;
            type Reply = ::bytes::Bytes;
            type Task = ::phalanx_jobs::Nothing;
            type Output = ::phalanx_jobs::Nothing;
            type Command = ::phalanx_jobs::Nothing;
            type CommandReply = ::phalanx_jobs::Nothing;
            type Event = ::phalanx_jobs::Nothing;
            type Error = ::phalanx_jobs::Nothing;
        }
    };
}
