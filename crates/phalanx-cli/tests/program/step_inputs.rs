//! Tests of scripts, parameters, file columns, output names, and the ways in which one step feeds another.

use std::fs;

use crate::agents::{CommandOutput, TestEnv};
use crate::workers::Cluster;

const PIPELINE: &str = r#"
params = { version = 1.10, note = "", table = "none.csv" }

[steps.pair]
csv = "{params.table}"
file-columns = ["left", "right"]
out-name = "{sample name}/all"
script = 'cat "$left" "$right" > "$out"; wc -c < "$out" > "$out.size"'

[steps.list]
each-item = "pair"
script = '''printf '%s\t%s\r\n\n' "$sample_name" "$(wc -c < "$in")" "$sample_name+" "$(cat "$indir"/*/*.size)"'''

[steps.show]
each-line = "list"
columns = ["name", "size"]
out-name = "{name}-{params.version}"
script = 'echo "$name $((size + 1)) $note"'
"#;

fn samples() -> TestEnv {
    let env = TestEnv::new();
    for (directory, bytes) in [("a", 300_000), ("b", 5)] {
        fs::create_dir(env.path(directory)).unwrap();
        fs::write(env.path(directory).join("x"), directory.repeat(bytes)).unwrap();
    }
    fs::write(env.path("rows.csv"), "sample name,left,right\n007,a/x,b/x\n\n$(id) {},b/x,b/x\n").unwrap();
    env
}

fn run(env: &TestEnv, file: &str, cli: impl Fn(&[&str]) -> CommandOutput) -> CommandOutput {
    fs::write(env.path("p.toml"), file).unwrap();
    cli(&Vec::from_iter(
        "batch run -f p.toml --out out --param table=rows.csv --param note=`id`={#}".split(' '),
    ))
}

#[test]
fn files_and_values_pass_through_steps_unchanged() {
    let env = samples();
    let cluster = Cluster::start_with_bash(&env);
    for is_local in [false, true] {
        let cli =
            |it: &[&str]| if is_local { env.run(&[it, &["--local"]].concat()) } else { cluster.cli(it) };
        run(&env, PIPELINE, cli).exits_with(0);
        for (name, size) in [("007", 300_006), ("007+", 300_006), ("$(id) {}", 11), ("$(id) {}+", 11)] {
            let text = fs::read_to_string(env.path(&format!("out/show/{name}-1.10"))).unwrap();
            assert_eq!(text, format!("{name} {size} `id`={{#}}\n"));
        }
        fs::remove_dir_all(env.path("out")).unwrap();
    }
    for (old, new, expected) in [
        (r"%s\t%s", "%s %s", "must have 2 values"),
        ("$sample_name+", "../x", "is not a path below"),
        ("'echo ", "'(exit 7) | echo ", "exit code 7"),
    ] {
        let error = run(&env, &PIPELINE.replace(old, new), |it| cluster.cli(it)).exits_with(1).err;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn mistakes_are_refused_without_a_cluster() {
    let env = samples();
    for (old, new, expected) in [
        ("\"right\"]", "1]", "line 4 of rows.csv, column sample name: cannot read"),
        ("\"right\"]", "'rite']", "p.toml:6: steps.pair.file-columns: \"rite\" is not a column"),
        (
            "{sample name}/all",
            "{right}",
            "line 2 of rows.csv and line 4 of rows.csv would both write \"b/x\"",
        ),
        ("{sample name}/all", "../{#}", "is not a path below"),
        ("[steps.list]", "[steps.list]\nout-name = '{left/}'", "steps.list.out-name: line 2"),
        ("{name}-", "", "differs between items"),
        ("$out", "$outdir/x", "use {indir}"),
        ("note = ", "nota = ", "--param note names no parameter"),
        ("params.version", "params.verison", "names no parameter"),
        ("\"size\"]", "'note']", "would set $note"),
        ("size", "PATH", "$PATH has a meaning"),
        ("script = 'echo", "command = ['sh', '-c', 'echo {params.note}'] #", "would run as code"),
        ("script = 'echo", "strict = true\nscript = 'echo {name}", "write \"$name\""),
        ("[steps.show]", "[steps.show]\ntemporary = true", "is a final step"),
        ("[steps.show]", "[steps.show]\neach = 'pair'", "use only one source"),
    ] {
        let error = run(&env, &PIPELINE.replace(old, new), |it| env.run(it)).exits_with(2).err;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn scheduled_run_gets_its_tick_and_the_captured_files() {
    let env = samples();
    let cluster = Cluster::start_with_bash(&env);
    fs::write(env.path("list"), "a/x").unwrap();
    let flags = "batch run --name tick --every 1s --tz Asia/Kolkata --keep 30 --file-columns 1 --script";
    let script = [
        "date -ud \"$PHALANX_TICK\" +%Y%m%dT%H%M%SZ; echo \"${PHALANX_TICK:19}\"; wc -c < \"$1\"",
        "--lines",
        "list",
    ];
    cluster.cli(&Vec::from_iter(flags.split(' ').chain(script))).exits_with(0);
    let name = crate::agents::eventually("a run starts", || {
        cluster
            .cli(&["batch", "ls"])
            .out
            .split_whitespace()
            .find(|it| it.starts_with("tick-"))
            .map(str::to_owned)
    });
    let output = cluster.cli(&["batch", "logs", &name, "--follow"]).exits_with(0).out;
    assert_eq!(format!("tick-{output}"), format!("{name}\n+05:30\n300000\n"));
}
