//! Tests that persisted modules are restored unchanged and that tampered files are not trusted.

use std::fs;
use std::path::Path;

use proptest::prelude::*;

use super::super::policy::WasmLimits;
use super::super::signing::{SignedModule, Signer};
use super::*;

fn signer() -> Signer {
    Signer::from_seed(&[3; 32])
}

fn allowed(policy: WasmPolicy) -> WasmPolicy {
    let limits = WasmLimits { modules_max: 2, versions_max: 3, ..WasmLimits::default() };
    policy.allow_signer("tests", signer().key()).limits(limits)
}

fn policy(directory: &Path) -> WasmPolicy {
    allowed(WasmPolicy::kept_in(directory))
}

fn module(module: &str, version: &str) -> SignedModule {
    let source = format!(
        r#"(module (memory (export "memory") 1) (data (i32.const 0) "{module} {version}")
            (func (export "phalanx_alloc") (param i32) (result i32) (i32.const 0))
            (func (export "run") (param i32 i32) (result i64) (i64.const 3)))"#
    );
    signer().sign(module, version, wat::parse_str(source).unwrap()).unwrap()
}

struct Fixture {
    policy: WasmPolicy,
    machine: Arc<WasmRuntime>,
    store: Store,
}

fn open_with(policy: WasmPolicy) -> Fixture {
    let machine = WasmRuntime::new(policy.limits, &policy.grants).unwrap();
    let store = Store::open(&policy, &machine).unwrap();
    Fixture { policy, machine, store }
}

fn open(directory: &Path) -> Fixture {
    open_with(policy(directory))
}

impl Fixture {
    fn push(&self, module: &SignedModule) -> Result<VersionInfo, WasmError> {
        let signer = self.policy.admit(&module.announced)?;
        if let Some(existing) = self.store.check_push(&module.announced)? {
            return Ok(existing);
        }
        let compiled = Compiled::new(&self.machine, module.announced.clone(), signer, &module.bytes)?;
        self.store.insert(compiled, &module.bytes)
    }
}

#[test]
fn tampered_files_are_skipped_and_others_load() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    {
        let opened = open(directory.path());
        for (name, version) in [("a", "1"), ("a", "2"), ("b", "1")] {
            assert_eq!(opened.push(&module(name, version)).unwrap().signer, "tests");
        }
        opened.store.switch("a", "2").unwrap();
        // The directory is locked against other stores.
        let machine = WasmRuntime::new(opened.policy.limits, &opened.policy.grants).unwrap();
        let other = Store::open(&opened.policy, &machine).err();
        assert_eq!(other, Some(WasmPolicyError::FolderInUse { path: directory.path().to_owned() }));
    }
    let all = open(directory.path()).store.list();
    let names: Vec<_> = all.iter().map(|it| (it.module.as_str(), it.defaults.join(" "))).collect();
    assert_eq!(names, [("a", "1 2".to_owned()), ("b", "1".to_owned())]);

    // Add the leftovers of a crash during a write, and an unrelated file.
    fs::write(path(".writing"), b"half").unwrap();
    fs::write(path("c@1.module"), b"phalanx wasm 1\r\n\xff\xff\xff\xff").unwrap();
    fs::write(path("notes.txt"), b"").unwrap();
    // Copy one version under another's name, and corrupt the content of a second.
    fs::copy(path("a@1.module"), path("a@3.module")).unwrap();
    let mut bytes = fs::read(path("b@1.module")).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path("b@1.module"), bytes).unwrap();
    let opened = open(directory.path());
    assert!(!path(".writing").exists());
    assert_eq!(opened.store.list(), all[..1]);
    // A skipped module stays on disk until it is pushed again.
    assert!(path("b@1.module").exists());
    opened.push(&module("b", "1")).unwrap();
    drop(opened);
    assert_eq!(open(directory.path()).store.list(), all);

    // Without a valid defaults file, callers must specify a version.
    fs::write(path("defaults"), b"nothing like it").unwrap();
    let opened = open(directory.path());
    assert_eq!(opened.store.begin(&Entry::new("a", "run")).err(), Some(WasmError::NoDefault));
    assert!(opened.store.begin(&Entry::new("a", "run").version("1")).is_ok());
    assert!(opened.store.begin(&Entry::new("b", "run")).is_ok(), "a module's only version is its default");
}

#[test]
fn module_of_removed_signer_is_not_loaded() {
    let directory = tempfile::tempdir().unwrap();
    open(directory.path()).push(&module("a", "1")).unwrap();
    let other = Signer::from_seed(&[4; 32]).key();
    let policy = WasmPolicy::kept_in(directory.path()).allow_signer("others", other);
    let opened = open_with(policy);
    assert_eq!(opened.store.list(), []);
    assert!(matches!(opened.push(&module("a", "1")), Err(WasmError::UnknownKey { .. })));
    drop(opened);
    assert_eq!(open(directory.path()).store.list().len(), 1, "the module stays on disk");
}

#[cfg(unix)]
#[test]
fn disk_error_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path());
    opened.push(&module("a", "1")).unwrap();
    // A directory in place of the temporary file simulates a full disk.
    fs::create_dir(directory.path().join(".writing")).unwrap();
    let before = opened.store.list();
    assert!(matches!(opened.push(&module("a", "2")), Err(WasmError::Disk { .. })));
    assert!(matches!(opened.store.remove("a", "1"), Err(WasmError::Disk { .. })));
    assert_eq!(opened.store.list(), before);
    fs::remove_dir(directory.path().join(".writing")).unwrap();
    opened.push(&module("a", "2")).unwrap();
    assert_eq!(
        opened.push(&module("a", "2")).unwrap().running,
        0,
        "pushing the same version again changes nothing"
    );
    let mut other = module("a", "3");
    other = signer().sign("a", "2", other.bytes).unwrap();
    assert_eq!(opened.push(&other), Err(WasmError::VersionTaken));
}

#[derive(Debug, Clone)]
enum Action {
    Push(usize),
    Switch(usize),
    RollBack(usize),
    Remove(usize),
    Restart,
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn reopened_store_matches_model(
        actions in prop::collection::vec(prop_oneof![
            3 => (0_usize..8).prop_map(Action::Push),
            3 => (0_usize..8).prop_map(Action::Switch),
            1 => (0_usize..8).prop_map(Action::RollBack),
            1 => (0_usize..8).prop_map(Action::Remove),
            1 => Just(Action::Restart),
        ], 0..24),
    ) {
        let modules: Vec<SignedModule> =
            (0..8).map(|at| module(["a", "b"][at / 4], &(at % 4).to_string())).collect();
        let kept = tempfile::tempdir().unwrap();
        // An in-memory store serves as the model.
        let model = open_with(allowed(WasmPolicy::in_memory()));
        let mut opened = open(kept.path());
        for action in actions {
            let on = |it: &Fixture| {
                let names = |at: usize| (&modules[at].announced.module, &modules[at].announced.version);
                match action {
                    Action::Push(at) => it.push(&modules[at]).map(drop),
                    Action::Switch(at) => it.store.switch(names(at).0, names(at).1),
                    Action::RollBack(at) => it.store.roll_back(names(at).0, names(at).1).map(drop),
                    Action::Remove(at) => it.store.remove(names(at).0, names(at).1),
                    Action::Restart => Ok(()),
                }
            };
            prop_assert_eq!(on(&opened), on(&model));
            if matches!(action, Action::Restart) {
                drop(opened);
                opened = open(kept.path());
            }
            prop_assert_eq!(opened.store.list(), model.store.list());
        }
    }
}
