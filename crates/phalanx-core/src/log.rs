//! The macros of `tracing`, with targets that begin with `phalanx` instead of `phalanx_core`. Users' filters name them.

/// The part of a module's path that its target lacks, and its position.
pub(crate) const SUFFIX: &str = "_core";
const SUFFIX_AT: usize = "phalanx".len();

/// Returns `path` without [`SUFFIX`].
pub(crate) const fn target<const N: usize>(path: &str) -> [u8; N] {
    let mut target = [0; N];
    let mut at = 0;
    while at < N {
        target[at] = path.as_bytes()[if at < SUFFIX_AT { at } else { at + SUFFIX.len() }];
        at += 1;
    }
    target
}

macro_rules! own_target {
    () => {{
        const BYTES: [u8; module_path!().len() - $crate::log::SUFFIX.len()] =
            $crate::log::target(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => panic!("a module's path is ASCII"),
        };
        TARGET
    }};
}

macro_rules! event {
    ($level:ident, $($fields:tt)+) => {
        tracing::event!(target: $crate::log::own_target!(), tracing::Level::$level, $($fields)+)
    };
}

macro_rules! debug {
    ($($fields:tt)+) => { $crate::log::event!(DEBUG, $($fields)+) };
}

macro_rules! info {
    ($($fields:tt)+) => { $crate::log::event!(INFO, $($fields)+) };
}

// The name `warn` would conflict with the built-in attribute.
macro_rules! warning {
    ($($fields:tt)+) => { $crate::log::event!(WARN, $($fields)+) };
}

macro_rules! error {
    ($($fields:tt)+) => { $crate::log::event!(ERROR, $($fields)+) };
}

pub(crate) use {debug, error, event, info, own_target, warning as warn};

#[cfg(test)]
mod tests {
    #[test]
    fn target_is_the_path_that_the_module_has_in_the_facade() {
        assert_eq!(super::own_target!(), "phalanx::log::tests");
    }
}
