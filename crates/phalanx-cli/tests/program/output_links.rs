//! Tests of symbolic links in the output directory of an item.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use crate::agents::TestEnv;
use crate::batches::batch;
use crate::workers::Cluster;

#[test]
fn copied_upload_has_the_targets_of_its_links() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let large = "large".repeat(120_000);
    for directory in ["src/sub", "src/empty"] {
        fs::create_dir_all(env.path(directory)).unwrap();
    }
    fs::write(env.path("src/large"), &large).unwrap();
    fs::write(env.path("src/sub/small"), "small").unwrap();
    for (name, target) in [("link", "large"), ("sub/up", "../link"), ("dir", "sub"), ("void", "empty")] {
        symlink(target, env.path("src").join(name)).unwrap();
    }

    // With further files, the names of one target are opened concurrently.
    let script = "cp -r src $0; cd $0; touch $(seq 9); ln -s src/dir/small through";
    let modes = ["", "--cache", "--cache", "--local", "--local --cache", "--local --cache"];
    for (number, mode) in modes.into_iter().enumerate() {
        let options = format!("run --range 1..1 --upload src --out got-{number} {mode}");
        let command = ["sh", "-ec", script, "{outdir}"];
        if mode.starts_with("--local") {
            let words: Vec<_> =
                ["batch"].into_iter().chain(options.split(' ')).chain(["--"]).chain(command).collect();
            env.run_with(("XDG_CACHE_HOME", env.path("cache").to_str().unwrap()), &words).exits_with(0);
        } else {
            batch(&env, options.trim_end(), &command).exits_with(0);
        }

        let got = env.path(&format!("got-{number}"));
        for name in ["src/large", "src/link", "src/sub/up", "src/dir/up"] {
            let metadata = got.join(name).symlink_metadata().unwrap();
            assert!(metadata.is_file() && metadata.nlink() == 1, "{mode}: {name}");
            assert!(fs::read_to_string(got.join(name)).unwrap() == large, "{mode}: {name}");
        }
        for name in ["src/sub/small", "src/dir/small", "through"] {
            assert_eq!(fs::read_to_string(got.join(name)).unwrap(), "small", "{mode}: {name}");
        }
    }
}

#[test]
fn link_without_a_collected_target_fails_its_item() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    fs::write(env.path("private"), "private").unwrap();
    let absolute = format!("ln -s {} a", env.path("private").display());

    let cases = [
        (absolute.as_str(), "is absolute"),
        ("touch ../beside; ln -s ../beside a", "points outside out/"),
        ("mkdir d; ln -s .. d/up; ln -s d/up/../in a", "points outside out/"),
        ("ln -s missing a", "target is not in out/"),
        ("ln -s file/../file a", "target is not in out/"),
        ("ln -s a b; ln -s b a", "forms a loop"),
        ("ln -s . a", "forms a loop"),
        ("mkdir a b; ln -s ../b a/link; ln -s ../a b/link", "forms a loop"),
    ];
    for (script, reason) in cases {
        let script = format!("cd $0; touch file; {script}");
        let run = batch(&env, "run --range 1..1 --retries 0 --out got", &["sh", "-ec", &script, "{outdir}"])
            .exits_with(1);

        assert!(run.err.contains("cannot collect out/a") && run.err.contains(reason), "{script}: {run:?}");
        assert!(!env.path("got/a").exists() && !env.path("got/file").exists(), "{script}");
    }
}
