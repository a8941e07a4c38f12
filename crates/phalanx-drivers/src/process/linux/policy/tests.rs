//! Tests which runs a policy allows and which policies are invalid.

use std::os::unix::fs::symlink;

use super::*;

fn policy(directory: &Path) -> Policy {
    let supervisor = Supervisor::Program("/bin/sh".into());
    Policy::new(directory.join("logs"), supervisor)
}

#[test]
fn new_policy_allows_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let policy = policy(directory.path()).activate().unwrap();
    assert_eq!(policy.check(&Run::new("sh")).unwrap_err(), ProcessError::ProgramNotAllowed("sh".into()));
}

#[test]
fn keeping_must_be_allowed() {
    let directory = tempfile::tempdir().unwrap();
    let policy = policy(directory.path()).allow_root(directory.path()).allow_program("cat");
    let run = Run::new("cat").keep();
    let strict = policy.clone().activate().unwrap();
    assert_eq!(strict.check(&run).unwrap_err(), ProcessError::KeepNotAllowed);
    assert!(strict.check(&Run::new("cat")).is_ok());
    assert!(policy.allow_keeping().activate().unwrap().check(&run).is_ok());
}

#[test]
fn code_injecting_variables_must_be_allowed() {
    let directory = tempfile::tempdir().unwrap();
    let policy = policy(directory.path()).allow_root(directory.path()).allow_program("cat");
    let run = |name: &str| Run::new("cat").environment(name, "x").environment("A", "b");
    let strict = policy.clone().activate().unwrap();
    let refused = strict.check(&run("LD_PRELOAD")).unwrap_err().to_string();
    assert!(refused.contains("LD_PRELOAD") && refused.contains("environment-allowed"), "{refused}");
    assert!(strict.check(&run("LD_LIBRARY_PATH")).is_ok());
    let open = policy.allow_environment("LD_PRELOAD").activate().unwrap();
    assert!(open.check(&run("LD_PRELOAD")).is_ok());
    assert!(open.check(&run("LD_AUDIT")).is_err());
}

#[test]
fn program_must_be_spelled_as_in_policy() {
    let directory = tempfile::tempdir().unwrap();
    let policy =
        policy(directory.path()).allow_root(directory.path()).allow_program("cat").allow_program("/bin/sh");
    let policy = policy.activate().unwrap();
    assert!(policy.check(&Run::new("cat")).unwrap().program.ends_with("bin/cat"));
    assert_eq!(policy.check(&Run::new("/bin/sh")).unwrap().program, Path::new("/bin/sh"));
    for other in ["sh", "/bin/cat", "/usr/bin/cat", "./cat", "../bin/sh", "/bin/../bin/sh", "", "cat\0"] {
        let refused = policy.check(&Run::new(other)).unwrap_err();
        let expected = matches!(refused, ProcessError::ProgramNotAllowed(_) | ProcessError::Invalid(_));
        assert!(expected, "{other:?}: {refused:?}");
    }
}

#[test]
fn working_directory_must_resolve_under_a_root() {
    let directory = tempfile::tempdir().unwrap();
    let (root, outside) = (directory.path().join("root"), directory.path().join("rooted"));
    fs::create_dir_all(root.join("inner")).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(root.join("file"), "").unwrap();
    symlink(&outside, root.join("link")).unwrap();
    symlink(root.join("inner"), outside.join("back")).unwrap();
    let policy = policy(directory.path()).allow_root(&root).allow_program("cat").activate().unwrap();
    let check =
        |directory: &str| policy.check(&Run::new("cat").directory(directory)).map(|permit| permit.directory);
    let text = |path: PathBuf| path.to_str().unwrap().to_owned();
    assert_eq!(check(&text(root.clone())).unwrap(), fs::canonicalize(&root).unwrap());
    assert_eq!(check(&text(root.join("inner/.."))).unwrap(), fs::canonicalize(&root).unwrap());
    assert!(check(&text(outside.join("back"))).unwrap().ends_with("root/inner"));
    for wrong in [
        text(outside.clone()),
        text(root.join("link")),
        text(root.join("..")),
        text(root.join("file")),
        text(root.join("absent")),
        "inner".to_owned(),
        String::new(),
    ] {
        assert_eq!(check(&wrong).unwrap_err(), ProcessError::FolderNotAllowed(wrong));
    }
}

#[test]
fn invalid_strings_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let policy =
        policy(directory.path()).allow_root(directory.path()).allow_program("cat").activate().unwrap();
    let long = "x".repeat(ARGUMENT_BYTES_MAX);
    policy.check(&Run::new("cat").argument(long.clone())).unwrap();
    for run in [
        Run::new("cat").argument("a\0b"),
        Run::new("cat").environment("A=B", "c"),
        Run::new("cat").environment("", "c"),
        Run::new("cat").argument(format!("{long}x")),
        Run::new("cat").arguments(vec![long.clone(); 5]),
        Run::new("cat").arguments(vec![""; ARGUMENTS_MAX + 1]),
    ] {
        assert!(matches!(policy.check(&run), Err(ProcessError::Invalid(_))));
    }
}

#[test]
fn invalid_policy_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let new = || policy(directory.path());
    let file = directory.path().join("file");
    fs::write(&file, "").unwrap();
    for (wrong, expected) in [
        (new().allow_program("bin/sh"), "bin/sh"),
        (new().allow_root(directory.path().join("absent")), "absent"),
        (new().allow_root(&file), "file"),
        (new().log_bytes_max(1, 1 << 30), "log size limit per program"),
        (new().log_bytes_max(1 << 20, 1 << 19), "log size limit per program"),
        (new().cgroup("/phalanx"), "/phalanx"),
        (new().cgroup("a/../b"), "a/../b"),
        (new().cgroup("./programs").allow_keeping(), "programs may be kept"),
        (Policy::new(&file, Supervisor::Program("/bin/sh".into())), "file"),
        (
            Policy::new(directory.path(), Supervisor::Program(directory.path().join("no-program"))),
            "no-program",
        ),
        (Policy::new(directory.path(), Supervisor::ThisProgram), "supervise_if_asked"),
    ] {
        let error = wrong.activate().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

// Programs that were written for earlier releases may use these types inside `catch_unwind`.
const _: () = {
    const fn assert_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    assert_unwind_safe::<Policy>();
    assert_unwind_safe::<crate::process::Programs>();
    assert_unwind_safe::<crate::process::linux::items::Interpreters>();
};
