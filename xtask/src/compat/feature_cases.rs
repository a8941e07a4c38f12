//! A use of each feature that some release lacks.

/// What a feature does while a control node lacks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The cluster refuses the feature.
    Refused,
    /// Like `Refused`, but the case cannot run to its end without this tool, which the tests of the feature cover.
    RefusedOnly(&'static str),
    /// The cluster does without the feature, so the case always works.
    Optional,
}

/// A use of some features.
#[derive(Debug)]
pub(super) struct Case {
    /// The names in the features' declarations.
    pub(super) features: &'static [&'static str],
    pub(super) kind: Kind,
    /// A script for `sh -eu` that fails unless the work has the right result. It starts in an empty directory that the
    /// workers can write to. `$name` is an unused name, and `phalanx` connects to a current control node. The exit code 77
    /// skips the case.
    pub(super) script: &'static str,
}

const fn refused(features: &'static [&'static str], script: &'static str) -> Case {
    Case { features, kind: Kind::Refused, script }
}

/// The shell functions that the scripts share.
pub(super) const FUNCTIONS: &str = r#"
phalanx() { timeout 90 "$PROGRAM" "$@"; }
# Copies a file with a batch that has the given flags.
copy() {
    mkdir -p in && echo "$name" > in/a
    phalanx batch run --each in --out out "$@" -- sh -c 'cp "$0" "$1"' {in} {out}
    cmp in/a out/a
}
queue() { phalanx batch run --open --detach --name "$name" -- sh -c "$1" {}; }
"#;

pub(super) const CASES: &[Case] = &[
    Case {
        features: &[
            "an option of this batch",
            "checks of results",
            "compacted batches",
            "shared chunks",
            "shared values",
            "the deletion of expired files",
            "usage reports",
        ],
        kind: Kind::Optional,
        script: "copy; rm -r out; copy; phalanx usage",
    },
    Case {
        features: &["final checks of pooled processes"],
        kind: Kind::Optional,
        script: r#"test "$(phalanx batch run --range 7..7 --pool lines -- sh -c cat)" = 7"#,
    },
    Case {
        features: &["the output of cancelled items"],
        kind: Kind::Optional,
        script: r#"phalanx batch run --detach --name "$name" --range 1..1 -- sh -c "touch $PWD/started; sleep 100" {}
            timeout 60 sh -c 'until test -e started; do sleep 0.1; done'
            phalanx batch cancel "$name""#,
    },
    refused(
        &["changed settings"],
        r#"queue true; phalanx batch set "$name" --priority 3; phalanx batch cancel "$name""#,
    ),
    refused(&["backups"], "phalanx backup save backups; phalanx backup verify backups"),
    // The second run has another definition, and must still find the first one's result with all its chunks.
    refused(
        &["--cache", "definitions of cached batches", "long lists of private files"],
        r#"write="echo >> $PWD/runs; umask 077; for n in \$(seq 60); do echo \$n > \$1/a-long-name-for-file-\$n; done"
        for run in 1 2; do
            phalanx batch run --name "$name-$run" --cache="$name" --range 1..1 --out "out-$run" -- sh -c "$write" {} {outdir}
        done
        test "$(wc -l < runs)" = 1
        diff -r out-1 out-2"#,
    ),
    refused(
        &["retries of single items"],
        r#"phalanx batch run --name "$name" --range 1..1 -- sh -c "test -e $PWD/fixed" {} || touch fixed
        phalanx batch retry "$name" --item 1
        phalanx batch wait "$name""#,
    ),
    refused(&["--kill-when-lost"], "copy --kill-when-lost"),
    refused(&["a quota"], r#"phalanx quota set "$name" --cores 1; phalanx quota ls | grep "$name""#),
    Case {
        features: &["--requirements"],
        kind: Kind::RefusedOnly("a package index"),
        script: "command -v uv || exit 77; phalanx batch run --range 1..1 --requirements six==1.16.0 -- sh -c true",
    },
    refused(&["a retention"], "copy --retention 1h"),
    refused(&["--retry-delay and --max-memory"], "copy --retries 1 --retry-delay 1s"),
    refused(&["storage workers"], "phalanx node store worker-1; copy; phalanx node store worker-1 --retire"),
    refused(
        &["--share, linked programs and uploads of thousands of files"],
        "touch shared; copy --share shared",
    ),
    refused(&["--lifetime"], r#"phalanx invite operator "$name" --role read --lifetime 1h --out invitation"#),
    refused(
        &["delayed items"],
        r#"queue 'printf %s "$0"'
        "$EXAMPLES/delayed_item" "$PHALANX_SOCKET" "$name" > output
        test "$(cat output)" = later
        phalanx batch cancel "$name""#,
    ),
    // A control node that has only left may still have the only copy of a file, so a later backup would wait for it.
    refused(
        &["named tasks"],
        r#"trap 'phalanx remove "$name" > removal 2>&1 || true' EXIT
        "$EXAMPLES/named_task" compat "$SECRET_FILE" "$PEER" "$name" > output
        test "$(cat output)" = "$name""#,
    ),
    refused(&["--edition"], "copy --edition 2027"),
    refused(&["--in-place"], "copy --in-place"),
    refused(&["--in-place with the edition 2028"], "copy --in-place --edition 2028"),
    // The case of `--in-place` shows whether a cluster is right to refuse that flag.
    Case {
        features: &["the protection of results"],
        kind: Kind::Optional,
        script: r#"copy --in-place || exit 77
        write="test \$0 = 1 || test -e $PWD/fixed && echo \$0 > \$1"
        phalanx batch run --name "$name" --in-place --range 1..2 --out part -- sh -c "$write" {} {out} || touch fixed
        phalanx batch retry "$name"
        phalanx batch wait "$name"
        test "$(cat part/*)" = "$(seq 2)""#,
    },
    refused(
        &["joins of steps"],
        r#"step='range = "1..1"
        command = ["sh", "-c", "echo $0 > $1", "{}", "{out}"]'
        cat > pipeline.toml <<END
        edition = 2027
        [steps.a]
        $step
        [steps.b]
        $step
        [steps.both]
        join = ["a", "b"]
        command = ["sh", "-c", "cat \$0/*/* > \$1", "{indir}", "{out}"]
END
        phalanx batch run -f pipeline.toml --out out
        test "$(cat out/both/* | tr -d '\n')" = 11"#,
    ),
    refused(&["--refresh"], "copy --cache --refresh"),
    // A failed download makes the cluster audit the batch, and only then does a retry find the loss.
    refused(
        &["retries of items with lost files"],
        r#"phalanx data create "$name" --replicas 1
        phalanx batch run --name "$name" --data "$name" --range 1..1 --out first -- sh -c 'seq 9000 > "$1"' {} {out}
        trap 'phalanx batch rm "$name"' EXIT
        phalanx data rm -r "$name/"
        for attempt in $(seq 100); do
            phalanx batch get "$name" second --follow 2> /dev/null && break
            phalanx batch retry "$name"
            sleep 0.2
        done
        diff -r first second"#,
    ),
    Case {
        features: &["s3:// URLs"],
        kind: Kind::RefusedOnly("an S3 server"),
        script: "phalanx batch run --range 1..1 --out s3://bucket/prefix -- sh -c 'echo > $1' {} {out}",
    },
];
