//! The `job_class!` macro, which declares a job class with only the message types that it uses.
//!
//! The macro consumes the entries one at a time, in any order, and fills a slot for each. Empty slots become
//! [`Nothing`](crate::Nothing). The expansion is an ordinary [`JobClass`](crate::JobClass) implementation.

use crate::class::CLASS_NAME_BYTES_MAX;
use crate::registry::BUILTIN_PREFIX;

/// Declares a [`JobClass`], the contract for one kind of work.
///
/// ```
/// # use phalanx_jobs::job_class;
/// job_class! {
///     /// Compresses videos.
///     #[derive(Debug)]
///     pub struct Transcode = "transcode", version 1 {
///         /// Returns the number of queued videos.
///         request: () => usize,
///         /// Takes a video's name and returns its frame count.
///         task: String => u64,
///         /// Pauses or resumes the task and returns the current frame.
///         command: bool => u64,
///         /// The number of frames completed.
///         event: u64,
///         error: String,
///     }
/// }
/// ```
///
/// The quoted name must be unique in the cluster. Increase the version whenever a type changes in a way that
/// older peers cannot read. All entries are optional and may appear in any order:
///
/// | entry | meaning | in [`JobClass`] |
/// |---|---|---|
/// | `request: Request => Reply` | a short request to a worker | `Request`, `Reply` |
/// | `task: Input => Output` | a long-running task | `Task`, `Output` |
/// | `command: Command => Reply` | a command to a running task | `Command`, `CommandReply` |
/// | `event: Event` | an event that a running task emits | `Event` |
/// | `error: Error` | the error type of all of these: [`AnyError`], `String`, or your own type | `Error` |
///
/// Your own types must derive serde's `Serialize` and `Deserialize`. You do not need a direct dependency on
/// serde: add `#[serde(crate = "phalanx::serde")]` below the `derive` to use the one that `phalanx`
/// re-exports.
///
/// [`AnyError`]: crate::AnyError
/// [`JobClass`]: crate::JobClass
#[macro_export]
macro_rules! job_class {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $class:ident = $name:tt, version $version:tt { $($parts:tt)* }
    ) => {
        $(#[$attribute])*
        $visibility struct $class;

        const _: () = $crate::check_class_name($name);

        $crate::job_class! {
            @parts { $class $name $version }
            (empty $crate::Nothing => $crate::Nothing)
            (empty $crate::Nothing => $crate::Nothing)
            (empty $crate::Nothing => $crate::Nothing)
            (empty $crate::Nothing)
            (empty $crate::Nothing)
            { $($parts)* }
        }
    };

    // One rule per entry, which fills the entry's slot if it is still empty.
    (
        @parts $head:tt (empty $($_:tt)*) $task:tt $command:tt $event:tt $error:tt
        { $(#[$attribute:meta])* request: $question:ty => $answer:ty $(, $($rest:tt)*)? }
    ) => {
        $crate::job_class! {
            @parts $head (full $(#[$attribute])* $question => $answer) $task $command $event $error { $($($rest)*)? }
        }
    };
    (
        @parts $head:tt $request:tt (empty $($_:tt)*) $command:tt $event:tt $error:tt
        { $(#[$attribute:meta])* task: $input:ty => $output:ty $(, $($rest:tt)*)? }
    ) => {
        $crate::job_class! {
            @parts $head $request (full $(#[$attribute])* $input => $output) $command $event $error { $($($rest)*)? }
        }
    };
    (
        @parts $head:tt $request:tt $task:tt (empty $($_:tt)*) $event:tt $error:tt
        { $(#[$attribute:meta])* command: $command:ty => $answer:ty $(, $($rest:tt)*)? }
    ) => {
        $crate::job_class! {
            @parts $head $request $task (full $(#[$attribute])* $command => $answer) $event $error { $($($rest)*)? }
        }
    };
    (
        @parts $head:tt $request:tt $task:tt $command:tt (empty $($_:tt)*) $error:tt
        { $(#[$attribute:meta])* event: $event:ty $(, $($rest:tt)*)? }
    ) => {
        $crate::job_class! {
            @parts $head $request $task $command (full $(#[$attribute])* $event) $error { $($($rest)*)? }
        }
    };
    (
        @parts $head:tt $request:tt $task:tt $command:tt $event:tt (empty $($_:tt)*)
        { $(#[$attribute:meta])* error: $error:ty $(, $($rest:tt)*)? }
    ) => {
        $crate::job_class! {
            @parts $head $request $task $command $event (full $(#[$attribute])* $error) { $($($rest)*)? }
        }
    };

    // All entries are consumed.
    (
        @parts { $class:ident $name:tt $version:tt }
        ($_request:ident $(#[$of_request:meta])* $question:ty => $answer:ty)
        ($_task:ident $(#[$of_task:meta])* $input:ty => $output:ty)
        ($_command:ident $(#[$of_command:meta])* $command:ty => $reply:ty)
        ($_event:ident $(#[$of_event:meta])* $event:ty)
        ($_error:ident $(#[$of_error:meta])* $error:ty)
        {}
    ) => {
        impl $crate::JobClass for $class {
            const NAME: &'static str = $name;
            const VERSION: u32 = $version;
            $(#[$of_request])*
            type Request = $question;
            type Reply = $answer;
            $(#[$of_task])*
            type Task = $input;
            type Output = $output;
            $(#[$of_command])*
            type Command = $command;
            type CommandReply = $reply;
            $(#[$of_event])*
            type Event = $event;
            $(#[$of_error])*
            type Error = $error;
        }
    };

    // The next entry is malformed or a duplicate.
    (@parts $head:tt $_r:tt $_t:tt $_c:tt $_v:tt $_x:tt { $(#[$_:meta])* $part:ident $($rest:tt)* }) => {
        $crate::job_class! { @wrong $part }
    };
    (@wrong request) => {
        ::core::compile_error! {
            "write `request: Request => Reply` once, and a comma before the next entry"
        }
    };
    (@wrong task) => {
        ::core::compile_error! { "write `task: Input => Output` once, and a comma before the next entry" }
    };
    (@wrong command) => {
        ::core::compile_error! { "write `command: Command => Reply` once, and a comma before the next entry" }
    };
    (@wrong event) => {
        ::core::compile_error! {
            "write `event: Event` once, and a comma before the next entry: an event has no reply"
        }
    };
    (@wrong error) => {
        ::core::compile_error! { "write `error: Error` once, and a comma before the next entry" }
    };
    (@wrong $part:ident) => {
        ::core::compile_error! {
            ::core::concat!(
                "unknown job class entry `", ::core::stringify!($part),
                "`: expected `request`, `task`, `command`, `event` or `error`"
            )
        }
    };

    ($(#[$_:meta])* $visibility:vis struct $class:ident = $name:tt { $($parts:tt)* }) => {
        ::core::compile_error! {
            ::core::concat!(
                "the job class has no version: write `struct ", ::core::stringify!($class), " = ",
                ::core::stringify!($name), ", version 1 { … }`"
            )
        }
    };
    ($(#[$_:meta])* $visibility:vis struct $class:ident { $($parts:tt)* }) => {
        ::core::compile_error! {
            ::core::concat!(
                "the job class has no wire name: write `struct ", ::core::stringify!($class),
                " = \"a name\", version 1 { … }`"
            )
        }
    };
    ($($_:tt)*) => {
        ::core::compile_error! {
            "write a job class as `struct Double = \"double\", version 1 { request: u64 => u64 }`, with \
             any of `request: Request => Reply`, `task: Input => Output`, `command: Command => Reply`, \
             `event: Event` and `error: Error` in the braces"
        }
    };
}

/// Validates a class name at compile time for [`job_class!`]. Manually implemented classes get the same
/// checks when a node registers them.
#[doc(hidden)]
pub const fn check_class_name(name: &str) {
    assert!(
        !name.is_empty() && name.len() <= CLASS_NAME_BYTES_MAX,
        "a job class name must be 1 to 64 bytes long"
    );
    let name = name.as_bytes();
    let reserved = BUILTIN_PREFIX.as_bytes();
    let mut at = 0;
    while at < reserved.len() && at < name.len() && name[at] == reserved[at] {
        at += 1;
    }
    assert!(at < reserved.len(), "names that begin with \"phalanx.\" are reserved for built-in job classes");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::{JobClass, Nothing};

    const LONG: &str = "a name from elsewhere";

    job_class! {
        /// A job class that uses every entry that the macro accepts, in an unusual order.
        #[derive(Debug, PartialEq)]
        pub(crate) struct Full = "whole", version (1 + 1) {
            error: String,
            /// An entry with a doc comment and a type that contains commas.
            event: std::collections::BTreeMap<u8, Vec<(u8, u16)>>,
            command: bool => (),
            #[doc = "A question."] request: [u8; 4] => Option<u32>,
            task: u8 => u16
        }
    }
    job_class! { struct Bare = LONG, version 7 {} }

    /// A marker trait for asserting a class's associated types.
    trait Is<Request, Reply, Task, Output, Command, CommandReply, Event, Error> {}
    impl<C: JobClass>
        Is<C::Request, C::Reply, C::Task, C::Output, C::Command, C::CommandReply, C::Event, C::Error> for C
    {
    }

    #[test]
    fn entries_set_their_types_and_default_to_nothing() {
        type Events = std::collections::BTreeMap<u8, Vec<(u8, u16)>>;
        fn assert_full(_: impl Is<[u8; 4], Option<u32>, u8, u16, bool, (), Events, String>) {}
        fn assert_bare(_: impl Is<Nothing, Nothing, Nothing, Nothing, Nothing, Nothing, Nothing, Nothing>) {}
        assert_full(Full);
        assert_bare(Bare);
        assert_eq!((Full::NAME, Full::VERSION), ("whole", 2));
        assert_eq!((Bare::NAME, Bare::VERSION), (LONG, 7));
    }

    /// Stubs of the crate items that the macro uses, so that `rustc` can compile it without dependencies.
    const STUBS: &str = "
        mod class { pub(crate) const CLASS_NAME_BYTES_MAX: usize = 64; }
        mod registry { pub(crate) const BUILTIN_PREFIX: &str = \"phalanx.\"; }
        pub use class_macro::check_class_name;
        pub enum Nothing {}
        pub trait JobClass {
            const NAME: &'static str;
            const VERSION: u32;
            type Request; type Reply; type Task; type Output; type Command; type CommandReply; type Event; type Error;
        }
    ";

    /// Compiles a program that declares `class`. Returns the compiler's errors, or "nothing" on success.
    fn compile_errors(class: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        let (program, output) = (directory.path().join("program.rs"), directory.path().join("program"));
        std::fs::write(directory.path().join("class_macro.rs"), include_str!("class_macro.rs")).unwrap();
        let text = format!("#[macro_use] mod class_macro; {STUBS} job_class! {{ {class} }} fn main() {{}}");
        std::fs::write(&program, text).unwrap();
        let mut rustc = Command::new(option_env!("RUSTC").unwrap_or("rustc"));
        let run =
            rustc.args(["--edition", "2024", "--emit", "metadata", "-o"]).arg(output).arg(program).output();
        let run = run.unwrap();
        let stderr = String::from_utf8_lossy(&run.stderr).into_owned();
        if run.status.success() { "nothing".to_owned() } else { stderr }
    }

    #[test]
    fn invalid_declarations_get_helpful_errors() {
        let name = format!("struct A = \"{}\", version 1 {{}}", "a".repeat(65));
        for (class, expected) in [
            ("struct A = \"a\", version 1 { request: u8 => u8 }", "nothing"),
            ("struct A = \"a\", version 1 { request: u8 }", "write `request: Request => Reply` once"),
            ("struct A = \"a\", version 1 { task: u8 => u8 event: u8 }", "a comma before the next entry"),
            ("struct A = \"a\", version 1 { event: u8, event: u8 }", "write `event: Event` once"),
            ("struct A = \"a\", version 1 { event: u8 => u8 }", "an event has no reply"),
            (
                "struct A = \"a\", version 1 { query: u8 => u8 }",
                "unknown job class entry `query`: expected `request`",
            ),
            ("struct A = \"a\" { request: u8 => u8 }", "write `struct A = \"a\", version 1 { … }`"),
            ("struct A { request: u8 => u8 }", "has no wire name"),
            ("enum A { One }", "write a job class as `struct Double = \"double\", version 1 {"),
            ("struct A = \"phalanx.a\", version 1 {}", "reserved for built-in job classes"),
            (&name, "must be 1 to 64 bytes long"),
        ] {
            let errors = compile_errors(class);
            assert!(errors.contains(expected), "{class}: {errors}");
        }
    }
}
