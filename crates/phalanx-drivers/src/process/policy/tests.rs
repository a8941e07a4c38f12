//! Tests which runs a policy allows and which policies are invalid.

use std::os::unix::fs::symlink;

use super::*;

fn policy(folder: &Path) -> Policy {
    let supervisor = Supervisor::Program("/bin/sh".into());
    Policy::new(folder.join("logs"), supervisor)
}

#[test]
fn a_new_policy_allows_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let policy = policy(folder.path()).in_force().unwrap();
    assert_eq!(policy.check(&Run::new("sh")).unwrap_err(), ProcessError::ProgramNotAllowed("sh".into()));
}

#[test]
fn nothing_is_kept_that_may_not_be() {
    let folder = tempfile::tempdir().unwrap();
    let policy = policy(folder.path()).allow_root(folder.path()).allow_program("cat");
    let run = Run::new("cat").keep();
    let careful = policy.clone().in_force().unwrap();
    assert_eq!(careful.check(&run).unwrap_err(), ProcessError::KeepNotAllowed);
    assert!(careful.check(&Run::new("cat")).is_ok());
    assert!(policy.allow_keeping().in_force().unwrap().check(&run).is_ok());
}

#[test]
fn callers_bring_code_only_where_the_policy_lets_them() {
    let folder = tempfile::tempdir().unwrap();
    let policy = policy(folder.path()).allow_root(folder.path()).allow_program("cat");
    let run = |name: &str| Run::new("cat").environment(name, "x").environment("A", "b");
    let careful = policy.clone().in_force().unwrap();
    let refused = careful.check(&run("LD_PRELOAD")).unwrap_err().to_string();
    assert!(refused.contains("LD_PRELOAD") && refused.contains("environment-allowed"), "{refused}");
    assert!(careful.check(&run("LD_LIBRARY_PATH")).is_ok());
    let open = policy.allow_environment("LD_PRELOAD").in_force().unwrap();
    assert!(open.check(&run("LD_PRELOAD")).is_ok());
    assert!(open.check(&run("LD_AUDIT")).is_err());
}

#[test]
fn programs_are_named_as_the_policy_names_them() {
    let folder = tempfile::tempdir().unwrap();
    let policy =
        policy(folder.path()).allow_root(folder.path()).allow_program("cat").allow_program("/bin/sh");
    let policy = policy.in_force().unwrap();
    assert!(policy.check(&Run::new("cat")).unwrap().program.ends_with("bin/cat"));
    assert_eq!(policy.check(&Run::new("/bin/sh")).unwrap().program, Path::new("/bin/sh"));
    for other in ["sh", "/bin/cat", "/usr/bin/cat", "./cat", "../bin/sh", "/bin/../bin/sh", "", "cat\0"] {
        let refused = policy.check(&Run::new(other)).unwrap_err();
        let expected = matches!(refused, ProcessError::ProgramNotAllowed(_) | ProcessError::Invalid(_));
        assert!(expected, "{other:?}: {refused:?}");
    }
}

#[test]
fn folders_are_below_a_root_with_all_links_followed() {
    let folder = tempfile::tempdir().unwrap();
    let (root, outside) = (folder.path().join("root"), folder.path().join("rooted"));
    fs::create_dir_all(root.join("inner")).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(root.join("file"), "").unwrap();
    symlink(&outside, root.join("link")).unwrap();
    symlink(root.join("inner"), outside.join("back")).unwrap();
    let policy = policy(folder.path()).allow_root(&root).allow_program("cat").in_force().unwrap();
    let check = |folder: &str| policy.check(&Run::new("cat").folder(folder)).map(|permit| permit.folder);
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
fn what_no_program_can_be_given_is_refused_first() {
    let folder = tempfile::tempdir().unwrap();
    let policy = policy(folder.path()).allow_root(folder.path()).allow_program("cat").in_force().unwrap();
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
fn a_policy_that_cannot_hold_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let new = || policy(folder.path());
    let file = folder.path().join("file");
    fs::write(&file, "").unwrap();
    for (wrong, word) in [
        (new().allow_program("bin/sh"), "bin/sh"),
        (new().allow_root(folder.path().join("absent")), "absent"),
        (new().allow_root(&file), "file"),
        (new().log_bytes_max(1, 1 << 30), "log size limit per program"),
        (new().log_bytes_max(1 << 20, 1 << 19), "log size limit per program"),
        (new().cgroup("/phalanx"), "/phalanx"),
        (new().cgroup("a/../b"), "a/../b"),
        (new().cgroup("./programs").allow_keeping(), "programs may be kept"),
        (Policy::new(&file, Supervisor::Program("/bin/sh".into())), "file"),
        (Policy::new(folder.path(), Supervisor::Program(folder.path().join("no-program"))), "no-program"),
        (Policy::new(folder.path(), Supervisor::ThisProgram), "supervise_if_asked"),
    ] {
        let error = wrong.in_force().unwrap_err().to_string();
        assert!(error.contains(word), "{error}");
    }
}
