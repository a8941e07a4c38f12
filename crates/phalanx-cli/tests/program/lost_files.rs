//! Tests how lost results are reported, and made again by `phalanx batch retry`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::agents::{Agent, CommandOutput, TestEnv};

/// Counts its runs, and translates letters. The input `bad` fails.
const SCRIPT: &str = r#"echo >> "${0%/*}/runs"; [ "${1##*/}" != bad ] && tr "$3" "$4" < "$1" > "$2""#;

const FILE_BYTES: usize = 5_000;

struct Project {
    agent: Agent,
    env: TestEnv,
}

impl Project {
    /// Starts a node. The inputs `a`, `b` and `c` each repeat their name.
    fn new() -> Self {
        let env = TestEnv::new();
        let root = env.path("").display().to_string();
        let data = env.path("store").display().to_string();
        let programs = "--drivers.process.programs";
        let agent = env.agent(
            "control",
            &[programs, "sh", programs, "bash", "--drivers.process.roots", &root, "--data-dir", &data],
        );
        agent.wait_until_ready();

        fs::write(env.path("tr.sh"), SCRIPT).unwrap();
        fs::create_dir(env.path("in")).unwrap();
        for name in ["a", "b", "c"] {
            fs::write(env.path("in").join(name), name.repeat(FILE_BYTES)).unwrap();
        }
        Self { agent, env }
    }

    fn cli(&self, line: &str) -> CommandOutput {
        let line = line.replace("SCRIPT", self.env.path("tr.sh").to_str().unwrap());
        self.agent.cli(&Vec::from_iter(line.split(' ')))
    }

    /// Corrupts the stored file that repeats `letter`.
    fn lose(&self, letter: u8) {
        for pack in fs::read_dir(self.env.path("store/node.redb.packs")).unwrap() {
            corrupt(&pack.unwrap().path(), letter);
        }
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.env.path(path)).unwrap()
    }

    fn has_finding(&self) -> bool {
        self.cli("doctor").out.contains("batch-files-lost")
    }

    /// Checks that every view of the batch `t` shows this problem of its files.
    fn assert_views_show(&self, problem: Option<&str>) {
        let listed = self.cli("batch ls -o json").json();
        let described = self.cli("batch describe t -o json").json();
        let awaited = self.cli("batch wait t -o json").exits_with(problem.is_some().into());
        let awaited = serde_json::from_str(&awaited.out).unwrap();
        for view in [&listed[0], &described, &awaited] {
            assert_eq!(view["file_problem"].as_str(), problem);
        }

        assert_eq!(self.cli("batch ls").out.contains("lost"), problem.is_some());
        assert_eq!(self.cli("batch items t").exits_with(0).err.contains("files are lost"), problem.is_some());
    }
}

fn corrupt(pack: &Path, letter: u8) {
    if let Some(at) = fs::read(pack).unwrap().windows(FILE_BYTES).position(|it| it == [letter; FILE_BYTES]) {
        fs::File::options().write(true).open(pack).unwrap().write_all_at(b"?", at as u64 + 100).unwrap();
    }
}

#[test]
fn lost_result_is_reported_until_a_retry_has_made_it_again() {
    let project = Project::new();
    project.cli("batch run --name t --each in --out first -- sh SCRIPT {in} {out} a-c A-C").exits_with(0);

    for runs in [4, 5] {
        project.lose(b'B');
        project.cli(&format!("batch get t broken{runs}")).exits_with(1);
        assert!(project.has_finding());
        project.assert_views_show(Some("lost"));

        assert!(project.cli("batch retry t").exits_with(0).err.contains("item 2"));
        assert_eq!(project.cli("batch wait t -o json").exits_with(0).json()["succeeded"], 3);
        project.assert_views_show(None);
        project.cli(&format!("batch get t out{runs}")).exits_with(0);
        assert_eq!(project.read(&format!("out{runs}/b")), project.read("first/b"));
        assert_eq!(project.read("runs").len(), runs);
        assert!(!project.has_finding());
    }

    project.lose(b'c');
    project.lose(b'C');
    assert!(project.cli("batch retry t").exits_with(1).err.contains("inputs are gone"));
}

#[test]
fn retry_of_one_lost_item_leaves_other_losses_and_failures() {
    let project = Project::new();
    fs::write(project.env.path("in/bad"), "").unwrap();
    project
        .cli("batch run --name t --retries 0 --each in --out o -- sh SCRIPT {in} {out} a-c A-C")
        .exits_with(1);
    project.lose(b'A');
    project.lose(b'B');

    for (retry, runs) in [("batch retry t --item 1", 5), ("batch retry t", 7)] {
        project.cli(retry).exits_with(0);
        project.cli("batch wait t").exits_with(1);
        let batch = project.cli("batch describe t -o json").json();
        assert_eq!([&batch["succeeded"], &batch["failed"]], [3, 1]);
        assert_eq!(project.read("runs").len(), runs);
    }
}

#[test]
fn repeated_result_is_not_passed_to_the_next_step_again() {
    let project = Project::new();
    let script = project.env.path("tr.sh").display().to_string();
    let file = format!(
        "[steps]\n\
         upper = {{ each = 'in/', command = ['sh', '{script}', '{{in}}', '{{out}}', 'a-c', 'A-C'] }}\n\
         digits = {{ each = 'upper', command = ['sh', '{script}', '{{in}}', '{{out}}', 'A-C', '1-3'] }}"
    );
    fs::write(project.env.path("p.toml"), file).unwrap();
    project.cli("batch run --name p -f p.toml --out first").exits_with(0);
    project.lose(b'B');
    project.lose(b'2');
    project.cli("batch get p broken").exits_with(1);
    assert!(project.has_finding());
    assert_eq!(project.cli("batch ls -o json").json()[0]["steps"][0]["file_problem"], "lost");

    // The first retry makes only the input of the other lost result again.
    for code in [1, 0] {
        project.cli("batch retry p").exits_with(0);
        project.cli("batch wait p").exits_with(code);
        assert_eq!(project.cli("batch describe p -o json").json()["succeeded"], 6);
    }
    project.cli("batch get p second").exits_with(0);
    assert_eq!(project.read("second/digits/b"), "2".repeat(FILE_BYTES));
    assert_eq!(project.read("runs").len(), 8);
}

#[test]
fn pipeline_recovers_although_a_repeated_result_differs() {
    let project = Project::new();
    let file = r#"env = { PLACE = 'HERE' }
retries = 0
[steps]
make = { script = 'cp "$PLACE/in/a" "$outdir/x"' }
count = { each = "make", script = 'wc -c < "$in"' }
last = { after = "make", script = '[ -e "$PLACE/go" ] && head -c 3 "$inputs/make/x"' }"#;
    fs::write(project.env.path("p.toml"), file.replace("HERE", project.env.path("").to_str().unwrap()))
        .unwrap();
    project.cli("batch run --name p -f p.toml").exits_with(1);

    project.lose(b'a');
    fs::rename(project.env.path("in/b"), project.env.path("in/a")).unwrap();
    fs::write(project.env.path("go"), "").unwrap();
    project.cli("batch retry p").exits_with(0);
    project.cli("batch wait p").exits_with(0);

    assert_eq!(project.cli("batch logs p:last").out.trim(), "bbb");
    assert!(!project.has_finding());
    project.cli("backup save saved").exits_with(0);
}

#[test]
fn loss_among_many_files_is_retried_right_after_a_download_has_found_it() {
    let project = Project::new();
    let script = r#"[ $1 = 1 ] || exec cp "${0%/*}/in/a" $2; seq 250000 | split -a 4 -b 1100 - $2/"#;
    fs::write(project.env.path("tr.sh"), script).unwrap();
    project.cli("batch run --name t -j 1 --range 1..2 --out first -- sh SCRIPT {} {outdir}").exits_with(0);

    project.lose(b'a');
    project.cli("batch get t broken --item 2").exits_with(1);
    assert!(project.cli("batch retry t").exits_with(0).err.contains("item 2"));
}
