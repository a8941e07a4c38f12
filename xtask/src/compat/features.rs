//! Tries every feature that some release lacks, in a cluster with one control node of the earlier version.
//!
//! The list of features comes from their declarations in the crates, so a new one fails the task until it has a case.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::Path;

use serde_json::Value;
use test_kit::CommandOutput;

use super::cluster::{CONTROLS, Cluster, Programs, WORKERS};
use super::feature_cases::{CASES, Case, FUNCTIONS, Kind};
use super::node::{Node, TIMEOUT};

/// The control node that runs the earlier version.
const OLD: &str = CONTROLS[2];

/// The major, minor and patch number of a release.
type Version = [u32; 3];

/// A feature, as the crates declare it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Feature {
    name: String,
    since: Version,
}

/// Returns the features that the crates under `root` declare. Fails unless features and cases match one to one.
pub(super) fn declared(root: &Path) -> Result<Vec<Feature>, String> {
    let mut features = Vec::new();
    find_declarations(&root.join("crates"), &mut features)?;
    check_cases(&features, CASES)?;
    Ok(features)
}

fn find_declarations(directory: &Path, features: &mut Vec<Feature>) -> Result<(), String> {
    let unreadable = |error| format!("cannot read {}: {error}", directory.display());
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.is_dir() {
            find_declarations(&path, features)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).map_err(unreadable)?;
            let found = parse_declarations(&text).ok_or_else(|| {
                format!(
                    "{}: declare a feature with a literal name, and a constant such as V0_1_15",
                    path.display()
                )
            });
            features.extend(found?);
        }
    }
    Ok(())
}

/// Parses each `Feature::new("NAME", Release::V0_1_15)`. Returns `None` if a call has another form.
fn parse_declarations(text: &str) -> Option<Vec<Feature>> {
    let parse = |call: &str| {
        let (name, rest) = call.trim_start().strip_prefix('"')?.split_once('"')?;
        let release = rest.trim_start_matches([',', ' ', '\n']).strip_prefix("Release::V")?;
        Some(Feature { name: name.to_owned(), since: parse_version(release)? })
    };
    text.split("Feature::new(").skip(1).map(parse).collect()
}

/// Parses the first three numbers in `text`.
fn parse_version(text: &str) -> Option<Version> {
    let mut numbers =
        text.split(|letter: char| !letter.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
    Some([numbers.next()?, numbers.next()?, numbers.next()?])
}

fn check_cases(features: &[Feature], cases: &[Case]) -> Result<(), String> {
    let covered: Vec<&str> = cases.iter().flat_map(|case| case.features).copied().collect();
    if let Some(Feature { name, .. }) = features.iter().find(|feature| !covered.contains(&&*feature.name)) {
        return Err(format!(
            "the feature {name:?} has no case; add one in xtask/src/compat/feature_cases.rs"
        ));
    }

    match covered.iter().find(|name| features.iter().all(|feature| feature.name != **name)) {
        Some(name) => Err(format!("a case names the feature {name:?}, which no crate declares")),
        None => Ok(()),
    }
}

/// Tries the features with the old node in each state, then upgrades that node, and finally rolls it back.
pub(super) fn run(cluster: &Cluster<'_>, features: &[Feature], examples: &Path) -> Result<(), String> {
    let version = cluster.programs.old.run(&["--version"]).with_code(0)?.out;
    let version = parse_version(&version).ok_or_else(|| format!("cannot parse the version {version:?}"))?;
    let trial = Trial { cluster, features, version, examples, peer: RefCell::default(), runs: Cell::new(0) };

    let worker = cluster.programs.new.path(&format!("{}.toml", WORKERS[0]));
    let settings =
        fs::read_to_string(&worker).map_err(|error| format!("cannot read {}: {error}", worker.display()))?;
    cluster
        .programs
        .new
        .write(&format!("{}.toml", WORKERS[0]), &format!("store-files = \"100MiB\"\n{settings}"))?;

    let mut old = cluster.start(OLD, false)?;
    let others = [CONTROLS[0], CONTROLS[1], WORKERS[0]].map(|name| cluster.start(name, true));
    let others = others.into_iter().collect::<Result<Vec<_>, _>>()?;
    cluster.wait_until_ready(&others)?;
    trial.peer.replace(others[0].agent.listen());
    cluster.wait_for_voters()?;
    trial.try_all("running", true)?;

    old.stop()?;
    trial.try_all("stopped", true)?;

    // Dropping the node kills it.
    drop(trial.rejoin(false)?);
    trial.try_all("crashed", true)?;

    old = trial.rejoin(false)?;
    trial.try_all("returned", true)?;

    // The first epoch excludes 0.1.13 as soon as the last node is upgraded.
    if version > [0, 1, 13] {
        old.stop()?;
        trial.rejoin(true)?.stop()?;
        old = trial.rejoin(false)?;
        println!("    rolled back before a newer feature was used");
    }

    old.stop()?;
    old = trial.rejoin(true)?;
    trial.try_all("upgraded", false)?;
    trial.check_old_invitation(&others[0])?;
    trial.check_old_restore()?;

    old.stop()?;
    trial.roll_back()
}

struct Trial<'a> {
    cluster: &'a Cluster<'a>,
    features: &'a [Feature],
    /// The earlier version.
    version: Version,
    /// The directory of the examples that the scripts run.
    examples: &'a Path,
    /// The address of a current control node.
    peer: RefCell<String>,
    /// The number of scripts that have run.
    runs: Cell<usize>,
}

impl Trial<'_> {
    fn rejoin(&self, is_new: bool) -> Result<Node, String> {
        let node = self.cluster.start(OLD, is_new)?;
        self.cluster.wait_until_ready(std::slice::from_ref(&node))?;
        self.cluster.wait_for_voters()?;
        Ok(node)
    }

    /// Returns whether the earlier version lacks the case's first feature. The others are optional.
    fn is_lacking(&self, case: &Case) -> bool {
        self.features.iter().any(|feature| feature.name == case.features[0] && feature.since > self.version)
    }

    fn try_all(&self, state: &str, is_old: bool) -> Result<(), String> {
        if is_old {
            self.check_named()?;
        }

        let mut refusals = 0;
        let mut successes = 0;
        let mut failures = Vec::new();
        for case in CASES {
            let must_fail = is_old && case.kind != Kind::Optional && self.is_lacking(case);
            if let (Kind::RefusedOnly(tool), false) = (case.kind, must_fail) {
                if state == "upgraded" {
                    println!(
                        "    SKIPPED {} where it is available, because that needs {tool}",
                        case.features[0]
                    );
                }
                continue;
            }

            let output = self.run_script(case)?;
            let is_refused =
                output.code != 0 && output.err.contains(OLD) && output.err.contains("too old for");
            match (must_fail, is_refused, output.code) {
                (_, _, 77) => println!("    SKIPPED {}, because this machine lacks a tool", case.features[0]),
                (true, true, _) => refusals += 1,
                (false, _, 0) => successes += 1,
                _ => {
                    let expected = if must_fail { "be refused" } else { "work" };
                    failures.push(format!(
                        "with {OLD} {state}, {:?} should {expected}: {output}",
                        case.features[0]
                    ));
                }
            }
        }

        println!("    {OLD} {state}: {successes} cases have worked, and {refusals} were refused");
        if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
    }

    fn run_script(&self, case: &Case) -> Result<CommandOutput, String> {
        let launcher = &self.cluster.programs.new;
        let name = format!("case-{}", self.runs.replace(self.runs.get() + 1));
        let directory = launcher.path("work").join(&name);
        fs::create_dir(&directory)
            .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;

        let mut shell = launcher.other_program("sh");
        shell.args(["-euc", &format!("{FUNCTIONS}{}", case.script)]).current_dir(directory);
        shell.env("name", name).env("EXAMPLES", self.examples);
        shell.env("SECRET_FILE", launcher.path("secret")).env("PEER", self.peer.borrow().as_str());
        shell.env("PROGRAM", launcher.command(&[]).get_program());
        shell.env("PHALANX_SOCKET", launcher.path(&format!("{}.sock", CONTROLS[0])));
        CommandOutput::of(&mut shell)
    }

    /// Checks that `status` and `doctor` name the old node.
    fn check_named(&self) -> Result<(), String> {
        let new = &self.cluster.programs.new;
        self.cluster.expect_json(
            new,
            CONTROLS[0],
            &["status", "-o", "json"],
            "status names the old node",
            |status| {
                let members = status["versions"]["members"].as_array().into_iter().flatten();
                members.filter(|member| member["holds_back"] == true).map(|member| &member["node"]).eq([OLD])
            },
        )?;

        let report = new.cli(CONTROLS[0], &["doctor", "-o", "json"]).with_code(1)?;
        let findings: Vec<Value> = serde_json::from_str(&report.out).unwrap_or_default();
        if !findings.iter().any(|it| it["finding"] == "upgrade-held-back" && it["about"][0] == OLD) {
            return Err(format!("doctor does not name {OLD}: {report}"));
        }
        Ok(())
    }

    /// Checks that the earlier CLI's invitation gives a login that renews itself only if that version promises it.
    fn check_old_invitation(&self, control: &Node) -> Result<(), String> {
        let Programs { old, new } = self.cluster.programs;
        let address = control.agent.listen();
        let invite = "invite operator guest --role read --out invitation --cluster compat --secret-file secret --address";
        old.run(&Vec::from_iter(invite.split(' ').chain([&*address]))).with_code(0)?;
        new.run(&["login", "invitation"]).with_code(0)?;
        new.run(&["logout"]).with_code(0)?;

        let renews = self.version >= [0, 1, 15];
        self.cluster.expect_json(
            new,
            control.name,
            &["certificates", "-o", "json"],
            "the login's terms",
            |logins| {
                let guest = logins.as_array().into_iter().flatten().find(|login| login["name"] == "guest");
                guest.is_some_and(|guest| (guest["renews"] == true) == renews)
            },
        )
    }

    /// Checks that a cluster of the earlier version restores a snapshot only if it has all features in use.
    fn check_old_restore(&self) -> Result<(), String> {
        let Programs { old, new } = self.cluster.programs;
        self.cluster.run_ok(new, CONTROLS[0], &["snapshot", "save", "all.snap"])?;
        let apart = old.agent("apart", &[]);
        apart.ready_within(TIMEOUT)?;

        let restore = ["snapshot", "restore", "all.snap", "--force"];
        let output = new.cli("apart", &restore);
        if !self.lacks_any() {
            return output.with_code(0).map(drop);
        }
        if output.code == 0 || !output.err.contains("upgrade all control nodes") {
            return Err(format!("the earlier cluster should refuse the snapshot: {output}"));
        }

        // The earlier CLI checks no requirement, so it must refuse the file's format.
        old.cli("apart", &restore).with_code(1).map(drop)
    }

    /// Returns whether the earlier version lacks a feature that the upgraded cluster has used.
    fn lacks_any(&self) -> bool {
        CASES.iter().any(|case| case.kind == Kind::Refused && self.is_lacking(case))
    }

    /// Starts the earlier version after all features were used. It must stop with advice, unless it has them all.
    fn roll_back(&self) -> Result<(), String> {
        if !self.lacks_any() {
            self.rejoin(false)?;
            println!("    rolled back, because the earlier version has every feature");
            return Ok(());
        }

        let log = self.cluster.start(OLD, false)?.wait_for_failure()?;
        if !log.contains(&format!("start {OLD} with version")) {
            return Err(format!("{OLD} was rolled back, and has stopped without advice: {log}"));
        }
        self.check_named()?;
        self.try_all("refused", false)?;

        self.rejoin(true).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_declared_feature_has_a_case() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let features = declared(&root).unwrap();
        assert!(features.contains(&Feature { name: "--edition".to_owned(), since: [0, 1, 15] }));
    }

    #[test]
    fn feature_without_a_case_fails_the_check() {
        let features =
            parse_declarations("const A: Feature = Feature::new(\n  \"a\",\n  Release::V0_1_16,\n);")
                .unwrap();
        assert_eq!(features, [Feature { name: "a".to_owned(), since: [0, 1, 16] }]);

        assert!(check_cases(&features, CASES).unwrap_err().contains("\"a\" has no case"));
        assert!(check_cases(&[], CASES).unwrap_err().contains("no crate declares"));
        assert_eq!(parse_declarations("Feature::new(NAME, Release::CURRENT)"), None);
    }
}
