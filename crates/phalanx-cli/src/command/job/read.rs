//! Reads a job file from a path or from standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use clap::Args;
use phalanx::JobSpec;
use phalanx_operator::api::jobs::{FILE_BYTES_MAX, parse_job_file_with};
use phalanx_operator::forms::job_warnings;

use super::artifact::{LocalArtifact, resolve};
use crate::exit::Failure;
use crate::local_path::LocalPath;

/// The job file of a command, given with or without `-f`
#[derive(Debug, Args)]
pub(super) struct FileArgument {
    /// Job file, or - to read from standard input
    #[arg(required_unless_present = "flag")]
    file: Option<LocalPath>,
    /// Job file, as an alternative to the argument
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "file")]
    flag: Option<LocalPath>,
}

impl FileArgument {
    /// Returns the job spec, the file's contents with references in place of local artifacts, and those artifacts.
    pub(super) fn read(self) -> Result<(JobSpec, Bytes, Vec<LocalArtifact>), Failure> {
        read(&self.flag.or(self.file).unwrap_or_default())
    }
}

/// Reads a job file, or standard input if `path` is `-`.
fn read(path: &Path) -> Result<(JobSpec, Bytes, Vec<LocalArtifact>), Failure> {
    // Read one byte past the limit, so that an oversized file is rejected instead of truncated.
    let (limit, mut bytes) = (FILE_BYTES_MAX as u64 + 1, Vec::new());
    let (source, result) = match path.as_os_str() == "-" {
        true => ("standard input".to_owned(), io::stdin().lock().take(limit).read_to_end(&mut bytes)),
        false => (
            path.display().to_string(),
            File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
        ),
    };
    result.map_err(|error| Failure::usage(format!("{source}: {error}")))?;
    let (mut local, mut resolved) = (Vec::new(), None);
    let spec = parse_job_file_with(&source, &bytes, |table| {
        let errors = resolve(table, Some(path).filter(|path| path.is_file()), &mut local);
        resolved = (!local.is_empty()).then(|| table.to_string().into_bytes());
        errors
    })?;
    for warning in job_warnings(&spec) {
        errln!("phalanx: warning: {source}: {warning}");
    }
    Ok((spec, resolved.unwrap_or(bytes).into(), local))
}

#[cfg(all(test, feature = "process"))]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use phalanx::{
        Count, Jobs, LostPolicy, Metric, Preferences, Ranking, Requirements, RestartPolicy, RestartWhen,
        UpdatePolicy,
    };
    #[cfg(feature = "docker")]
    use phalanx_drivers::docker::Docker;
    use phalanx_drivers::process::{Limits, Process, Run};
    use phalanx_operator::forms::job_of;

    use super::*;

    fn read(text: &str) -> Result<JobSpec, Vec<String>> {
        job_of(toml::from_str(text).expect("the tests write TOML"))
    }

    const LEAST: &str = "name = \"web\"\ncount = 3\n[process]\nprogram = \"sh\"\n";

    #[test]
    fn name_count_and_program_are_sufficient() {
        let spec = read(LEAST).unwrap();
        let expected =
            JobSpec::new("web".parse().unwrap(), spec.class.clone(), spec.body.clone(), Count::Exactly(3));
        assert_eq!(spec, expected);
        assert_eq!(spec.class.name, "process");
        let everywhere = read(&LEAST.replace("= 3", "= \"per-node\"")).unwrap();
        assert_eq!(everywhere.count, Count::PerNode);
    }

    #[test]
    fn all_keys_are_parsed() {
        let spec = read(
            r#"
            name = "shop/web"
            count = 2
            where = "gpu && !spot"
            prefer = ["zone=a:50"]
            spread = ["zone", "rack:1"]
            rank = "pack"
            by = "cpu"
            tasks-max = 8
            used-max = 90
            stop-grace = "5s"
            stopped = true
            restart = { when = "always", pause-initial = "2s", pause-max = "1m", restarts-max = 5, window = "3m" }
            on-lost = { replace-after = "30s" }
            update = { max-parallel = 2, healthy-after = "1s", progress-deadline = "2m" }
            [process]
            program = "sh"
            arguments = ["-c", "exit 1"]
            environment = { PORT = 80, NAME = "a" }
            folder = "/srv"
            keep = true
            memory = "1GiB"
            processes = 9
            cpu-percent = 50
            cpu-seconds = 7
            open-files = 64
            "#,
        )
        .unwrap();
        let run =
            Run::new("sh").arguments(["-c", "exit 1"]).environment("PORT", "80").environment("NAME", "a");
        let limits = Limits {
            memory_bytes: Some(1 << 30),
            processes: Some(9),
            cpu_percent: Some(50),
            cpu_seconds: Some(7),
            open_files: Some(64),
        };
        let run = run.directory("/srv").keep().limits(limits).must_succeed().without_output_events();
        let seconds = Duration::from_secs;
        let usual = Jobs::spec::<Process>("shop/web".parse().unwrap(), &run, Count::Exactly(2)).unwrap();
        let preferences = Preferences::new(Ranking::Pack(Metric::Cpu)).prefer("zone=a".parse().unwrap(), 50);
        let preferences = preferences.unwrap().spread_over("zone".parse().unwrap(), None).unwrap();
        let expected = JobSpec {
            requirements: Requirements {
                selector: "gpu && !spot".parse().unwrap(),
                tasks_max: Some(8),
                used_max_percent: BTreeMap::from([(Metric::Cpu, 90)]),
                ..Requirements::default()
            },
            preferences: preferences.spread_over("rack".parse().unwrap(), Some(1)).unwrap(),
            restart: RestartPolicy {
                when: RestartWhen::Always,
                pause_initial: seconds(2),
                pause_max: seconds(60),
                restarts_max: Some(5),
                window: seconds(180),
            },
            on_lost: LostPolicy::Replace { lost_after: seconds(30) },
            update: UpdatePolicy {
                max_parallel: 2,
                healthy_after: seconds(1),
                progress_deadline: seconds(120),
            },
            stop_grace: seconds(5),
            stopped: true,
            ..usual
        };
        assert_eq!(spec, expected);
    }

    #[test]
    fn every_error_names_its_key() {
        let both = read("name = 'a'\ncount = 1\n[process]\nprogram = 'sh'\ndirectory = '/a'\nfolder = '/b'");
        assert!(format!("{:?}", both.unwrap_err()).contains("process.folder: this is an alias"));
        let errors = read(
            r#"
            name = "a b"
            count = "all"
            where = "("
            prefer = ["zone=a"]
            spread = ["zone:many"]
            rank = "best"
            by = "luck"
            tasks-max = -1
            used-max = 101
            stop-grace = "soon"
            stopped = "yes"
            on-lost = { stop-after = "1m", replace-after = "1m" }
            update = 1
            cuont = 3
            [restart]
            when = "sometimes"
            pause = "1s"
            [process]
            program = ["sh"]
            arguments = [["a"]]
            environment = "A=b"
            memory = "much"
            "#,
        )
        .unwrap_err();
        insta::assert_snapshot!(errors.join("\n"));
        let least = read("").unwrap_err();
        assert_eq!(least.len(), 3, "{least:?}");
        assert!(least.iter().all(|error| error.contains("missing: ")), "{least:?}");
    }

    #[test]
    fn job_file_tolerates_encodings_and_spellings() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.toml");
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            super::read(&path).map(|(spec, ..)| spec).map_err(|failure| failure.to_string())
        };
        let usual = LEAST.to_owned() + "memory = \"1GiB\"\n[restart]\nwhen = \"always\"\nwindow = \"90s\"\n";
        let typed = usual.replace("1GiB", "1G").replace("always", "Always").replace("90s", "90 S");
        let wide: Vec<u8> = typed.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in
            [typed.replace('\n', "\r").as_bytes(), &[b"\xfe\xff", &wide[..]].concat(), typed.as_bytes()]
        {
            assert_eq!(read(bytes), read(usual.as_bytes()), "{}", bytes.escape_ascii());
        }
        for (wrong, expected) in [
            (usual.replace("\"sh\"", "\"\"").as_bytes(), "process.program: missing"),
            (usual.replace("90s", "5M").as_bytes(), "5m for minutes"),
            (&[usual.as_bytes(), b"# Z\xfcrich"].concat(), "save it as UTF-8"),
        ] {
            assert!(read(wrong).unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn sample_in_the_manual_is_a_valid_job() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/jobs.md");
        let page = std::fs::read_to_string(page).unwrap();
        let sample = page.split("```toml\n").find(|block| block.starts_with("name = ")).unwrap();
        let spec = read(sample.split("```").next().unwrap()).unwrap();
        assert_eq!((spec.name.as_str(), spec.count), ("shop/web", Count::Exactly(3)));
        assert_eq!(spec.restart.when, RestartWhen::OnFailure);
    }

    #[cfg(feature = "docker")]
    #[test]
    fn docker_jobs_are_parsed() {
        use phalanx_drivers::docker::{Limits, MountSource, Pull, Run, Work};

        let least = "name = \"web\"\ncount = 1\n[docker]\nimage = \"app:3\"\n";
        let spec_of = |run: &Run| {
            let work = Work::Run(Box::new(run.clone()));
            Jobs::spec::<Docker>("web".parse().unwrap(), &work, Count::Exactly(1)).unwrap()
        };
        let usual = Run::new("app:3").must_succeed().without_output_events();
        assert_eq!(read(least).unwrap(), spec_of(&usual));
        let all = least.to_owned()
            + r#"
            pull = "always"
            entrypoint = "serve"
            command = ["--port", "80"]
            environment = { MODE = "fast" }
            folder = "/work"
            user = "1000:1000"
            network = "bridge"
            ports = ["8080:80"]
            mounts = ["data:/data:ro", "memory=1MiB:/tmp"]
            read-only = true
            init = true
            privileged = true
            memory = "1GiB"
            processes = 9
            cpu-percent = 50
            "#;
        let limits = Limits { memory_bytes: Some(1 << 30), cpu_percent: Some(50), processes: Some(9) };
        let run = usual.pull(Pull::Always).entrypoint(["serve"]).command(["--port", "80"]);
        let run = run.environment("MODE", "fast").directory("/work").user("1000:1000").network("bridge");
        let run = run.port(80, 8080).mount_read_only(MountSource::Volume("data".into()), "/data");
        let run =
            run.mount(MountSource::Memory(1 << 20), "/tmp").read_only().init().privileged().limits(limits);
        assert_eq!(read(&all).unwrap(), spec_of(&run));
        let wrong = read("name = \"web\"\ncount = 1\n[docker]\nports = [80]\nkeep = true\n").unwrap_err();
        assert!(wrong.iter().any(|error| error.starts_with("docker.image: missing")), "{wrong:?}");
        assert!(
            wrong.iter().any(|error| error.starts_with("docker.ports: \"80\": invalid port")),
            "{wrong:?}"
        );
        assert!(wrong.iter().any(|error| error.starts_with("docker.keep: unknown key")), "{wrong:?}");
        assert_eq!(wrong.len(), 3, "{wrong:?}");
        let both = read(&(LEAST.to_owned() + "[docker]\nimage = \"app\"\n")).unwrap_err();
        assert_eq!(both, ["docker: give either [docker] or [process], not both"]);
    }

    #[test]
    fn invalid_jobs_are_rejected() {
        let parallel =
            read(&LEAST.replace("[process]", "update = { max-parallel = 0 }\n[process]")).unwrap_err();
        assert!(parallel[0].contains("at least 1 instance at a time"), "{parallel:?}");
        let large = LEAST.to_owned() + &format!("arguments = [\"{}\"]\n", "x".repeat(40 << 10));
        assert!(read(&large).unwrap_err()[0].contains("bytes long, but the limit is"));
    }
}
