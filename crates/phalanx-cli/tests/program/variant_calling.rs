//! Runs `examples/variants` with bwa, samtools and bcftools.

use std::fs;

use serde_json::Value;

use crate::agents::{CommandOutput, TestEnv};
use crate::page::project;
use crate::workers::Cluster;

/// The example's commands without Phalanx. `$0` is the minimum quality.
const IN_SEQUENCE: &str = r#"
rm -rf plain; cp -r data plain; cd plain
bwa index ref.fa
samtools faidx ref.fa
tail -n +2 samples.csv | while IFS=, read -r sample r1 r2; do
    bwa mem -R "@RG\tID:$sample\tSM:$sample" ref.fa "$r1" "$r2" | samtools sort -o "$sample.bam"
    samtools index "$sample.bam"
    bcftools mpileup -Ou -r chr1,chr2 -f ref.fa "$sample.bam" | bcftools call -mv -Ob -o "$sample.bcf"
    bcftools index "$sample.bcf"
done
bcftools merge -Ou *.bcf | bcftools view -i "QUAL >= $0"
"#;

/// Returns the line that names the samples, and the variants.
fn records(vcf: &str) -> Vec<&str> {
    vcf.lines().filter(|line| !line.starts_with("##")).collect()
}

fn check_reruns(env: &TestEnv, cli: impl Fn(&[&str]) -> CommandOutput) {
    let bash = |arguments: &[&str]| {
        let mut bash = env.other_program("bash");
        bash.args(["-euo", "pipefail"]).args(arguments);
        CommandOutput::of(&mut bash).unwrap().exits_with(0).out
    };
    // Returns how many items of index, align, call and merge have run.
    let run = |quality: &str| -> Vec<u64> {
        let output = cli(&["batch", "run", "--cache", "-f", "pipeline.toml", "--out", "out", "-o", "json"]);
        let summary: Value = serde_json::from_str(output.exits_with(0).out.lines().last().unwrap()).unwrap();
        let variants = fs::read_to_string(env.path("out/merge/variants.vcf")).unwrap();
        assert_eq!(records(&variants), records(&bash(&["-c", IN_SEQUENCE, quality])));
        assert!(records(&variants).len() > 10, "{variants}");
        let steps = summary["batch"]["steps"].as_array().unwrap().iter();
        steps.map(|step| step["succeeded"].as_u64().unwrap() - step["cached"].as_u64().unwrap()).collect()
    };
    let example = fs::read_to_string(project().join("examples/variants/pipeline.toml")).unwrap();
    assert!(example.lines().count() <= 40);
    fs::write(env.path("pipeline.toml"), &example).unwrap();
    bash(&[project().join("examples/variants/generate.sh").to_str().unwrap(), "ada", "bob", "cyd"]);
    let sheet = fs::read_to_string(env.path("data/samples.csv")).unwrap();
    fs::write(env.path("data/samples.csv"), sheet.replace("ada,ada_1.fq,ada_2.fq\n", "")).unwrap();
    assert_eq!(run("20"), [1, 2, 2, 1]);
    assert_eq!(run("20"), [0, 0, 0, 0]);
    // The new sample is the first, so the others change their positions.
    fs::write(env.path("data/samples.csv"), sheet).unwrap();
    assert_eq!(run("20"), [0, 1, 1, 1]);
    fs::write(env.path("pipeline.toml"), example.replace("$quality", "150")).unwrap();
    assert_eq!(run("150"), [0, 0, 0, 1]);
}

#[test]
#[ignore = "needs: bwa, samtools, bcftools"]
fn only_what_changed_runs_again_on_a_cluster() {
    let env = TestEnv::new();
    let cluster = Cluster::start_with_bash(&env);
    check_reruns(&env, |arguments| cluster.cli(arguments));
}

#[test]
#[ignore = "needs: bwa, samtools, bcftools"]
fn only_what_changed_runs_again_locally() {
    let mut env = TestEnv::new();
    env.variables = vec![("XDG_CACHE_HOME", env.path("cache").display().to_string())];
    check_reruns(&env, |arguments| env.run(&[arguments, &["--local"]].concat()));
}
