//! Environment variables that inject code into a program.
//!
//! A worker's list of allowed programs is meant to guarantee that it runs only those, so a caller must not be
//! able to bypass the list through the environment. Variables whose only purpose is to name or hold code are
//! rejected. Search paths and options are allowed, because jobs have legitimate uses for them.

/// The environment variables that inject code into a program. Callers may set them only if the worker's
/// policy [allows](super::Policy::allow_environment) it. A trailing `*` matches any suffix.
pub const CODE: &[&str] = &[
    // The dynamic loader loads these libraries first into almost every program.
    "LD_PRELOAD",
    "LD_AUDIT",
    // Bash runs these before a script, in place of its commands, and when tracing.
    "BASH_ENV",
    "BASH_FUNC_*",
    "PS4",
    // Interpreters run these before a script, or read more code from standard input after it.
    "LUA_INIT*",
    "PYTHONINSPECT",
    "DOTNET_STARTUP_HOOKS",
];

/// Returns whether the only purpose of this environment variable is to inject code.
pub(super) fn injects_code(name: &str) -> bool {
    CODE.iter().any(|known| match known.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => *known == name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_paths_and_options_are_not_code_injection() {
        for name in ["LD_PRELOAD", "LD_AUDIT", "BASH_ENV", "BASH_FUNC_ls%%", "LUA_INIT", "LUA_INIT_5_4"] {
            assert!(injects_code(name), "{name}");
        }
        for name in ["LD_LIBRARY_PATH", "PATH", "ENV", "PYTHONPATH", "JAVA_TOOL_OPTIONS", "ld_preload", ""] {
            assert!(!injects_code(name), "{name}");
        }
    }
}
