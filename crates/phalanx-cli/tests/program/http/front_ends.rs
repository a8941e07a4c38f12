//! Tests that the CLI, the HTTP API and Rust store the same batch for the same input, and refuse the same input.

use std::fs;
use std::sync::{Arc, Mutex};

use futures_util::TryStreamExt;
use phalanx::{BatchError, BatchErrorKind, BatchState, Batches};
use phalanx_batch::internal::{Change, Items, Spec, Writer};
use phalanx_jobs::items::Item;
use phalanx_operator::{Client, CommandBatch, CommandBatchBuilder};
use serde_json::{Value, json};

use super::Ui;
use crate::agents::TestEnv;
use crate::workers::Cluster;

/// The name of every batch.
const NAME: &str = "case";

#[derive(Debug, Clone, Copy)]
enum FrontEnd {
    Cli,
    Http,
    Rust,
}

const FRONT_ENDS: [FrontEnd; 3] = [FrontEnd::Cli, FrontEnd::Http, FrontEnd::Rust];

/// The kinds of error that exit codes, status codes and [`BatchErrorKind`] all distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refusal {
    Usage,
    Failed,
}

use Refusal::{Failed, Usage};

impl From<BatchError> for Refusal {
    fn from(error: BatchError) -> Self {
        match error.kind() {
            BatchErrorKind::Invalid => Usage,
            BatchErrorKind::Conflict | BatchErrorKind::Unschedulable => Failed,
            _ => panic!("{error:?}"),
        }
    }
}

/// A finished batch or step.
#[derive(Debug, PartialEq)]
struct Stored {
    spec: Spec,
    upstream: Vec<String>,
    items: Vec<Item>,
    outputs: Vec<(u64, Vec<u8>)>,
}

struct Fixture {
    batches: Batches,
    ui: Ui,
    cluster: Cluster,
    env: TestEnv,
}

impl Fixture {
    async fn start() -> Self {
        let env = TestEnv::new();
        let cluster = Cluster::start_with_bash(&env);
        let batches = Client::connect_socket(env.path("control-1.sock")).await.unwrap().batches();
        Self { batches, ui: Ui::start(&env), cluster, env }
    }

    /// Runs a command, and returns its warnings.
    fn cli(&self, line: &str) -> Result<Vec<String>, Refusal> {
        let output = self.cluster.cli(&Vec::from_iter(line.split(' ')));
        let warnings = output.err.lines().filter_map(|line| line.strip_prefix("phalanx: warning: "));
        match output.code {
            0 => Ok(warnings.map(str::to_owned).collect()),
            1 => Err(Failed),
            2 => Err(Usage),
            _ => panic!("{output:?}"),
        }
    }

    /// Sends a request, and returns its warnings.
    fn http(&self, method: &str, path: &str, body: &Value) -> Result<Vec<String>, Refusal> {
        let response = self.ui.site.request(method, path, &[], &body.to_string());
        match response.status {
            200 => Ok(serde_json::from_value(response.json()["warnings"].take()).unwrap_or_default()),
            400 => Err(Usage),
            409 => Err(Failed),
            _ => panic!("{}", response.body),
        }
    }

    /// Submits a batch or applies a schedule. Returns the warnings without their remedies, which name flags or keys.
    async fn submit(&self, front_end: FrontEnd, form: &Value) -> Result<Vec<String>, Refusal> {
        let mut form = form.clone();
        form["name"] = NAME.into();
        let is_schedule = form.get("every").is_some();
        let file = form.to_string().replace('_', "-");
        fs::write(self.env.path("batch.json"), &file).unwrap();

        let warnings = match front_end {
            FrontEnd::Cli if is_schedule => self.cli("schedule apply batch.json")?,
            FrontEnd::Cli => self.cli("batch run --detach -f batch.json")?,
            FrontEnd::Http if is_schedule => self.http("PUT", "v1/schedule", &form)?,
            FrontEnd::Http => self.http("POST", "v1/batch", &form)?,
            FrontEnd::Rust => {
                let warnings = Arc::new(Mutex::new(Vec::new()));
                let sink = warnings.clone();
                let builder = CommandBatchBuilder::from_toml(&file, &[])?;
                let builder = builder.on_warning(move |text| sink.lock().unwrap().push(text.to_owned()));
                match is_schedule {
                    true => drop(builder.schedule(&self.batches).await?),
                    false => drop(builder.submit(&self.batches).await?),
                }
                warnings.lock().unwrap().clone()
            }
        };
        Ok(warnings.iter().map(|text| text.split(": ").next().unwrap().to_owned()).collect())
    }

    /// Waits for the batch, removes it, and returns its steps.
    async fn take(&self) -> Vec<Stored> {
        let status = self.batches.find(NAME).await.unwrap();
        if status.is_open && status.steps.is_empty() {
            self.batches.change(status.id, Change::Close).await.unwrap();
        }

        let mut stored = Vec::new();
        for part in self.batches.final_status(status.id).await.unwrap().parts() {
            let mut spec = self.batches.find(&part.spec.name).await.unwrap().spec;
            let upstream = spec.step.take().iter().flat_map(|step| step.upstream().cloned()).collect();
            let items = self.batches.items(part.id, &Vec::from_iter(0..part.items)).await.unwrap();

            let mut results =
                CommandBatch::attach(&self.batches, &spec.name).await.unwrap().results().await.unwrap();
            let mut outputs = Vec::new();
            while let Some(result) = results.try_next().await.unwrap() {
                assert_eq!(result.failure, None);
                outputs.push((result.index, result.stdout().await.unwrap().to_vec()));
            }
            outputs.sort();
            stored.push(Stored { spec, upstream, items, outputs });
        }
        assert!(self.batches.withdraw(status.id).await);
        stored
    }

    /// Creates a paused queue.
    async fn queue(&self) -> CommandBatch {
        self.submit(FrontEnd::Rust, &echo(json!({"open": true, "out_name": "{/}"}))).await.unwrap();
        let queue = CommandBatch::attach(&self.batches, NAME).await.unwrap();
        queue.pause().await.unwrap();
        queue
    }

    /// Adds items to the queue, and returns the number of all its items.
    async fn add(&self, front_end: FrontEnd, key: &str, items: &[String]) -> Result<u64, Refusal> {
        let queue = CommandBatch::attach(&self.batches, NAME).await?;
        fs::write(self.env.path("lines"), items.join("\n")).unwrap();
        match front_end {
            FrontEnd::Cli => _ = self.cli(&format!("batch add {NAME} --lines lines --key {key}"))?,
            FrontEnd::Http => {
                _ = self.http("POST", "v1/batch/add", &json!({"name": NAME, "items": items, "key": key}))?
            }
            FrontEnd::Rust => _ = queue.add(items.iter().map(|item| [item]), Some(key)).await?,
        }
        Ok(queue.progress().await?.items)
    }
}

/// Gives a form a command that prints the item.
fn echo(mut form: Value) -> Value {
    form["command"] = json!(["bash", "-c", r#"echo "$@""#, "bash"]);
    form
}

/// Returns the key that every release gives the first page of the idempotency key `k`.
fn first_page_key() -> u128 {
    u128::from_le_bytes(*blake3::hash(b"k").as_bytes().first_chunk().unwrap())
}

/// Returns items for three pages.
fn many_items() -> Vec<String> {
    (0..5_000).map(|number| format!("{number:0100}")).collect()
}

/// Returns forms, each with its number of warnings or its error. `file` is the absolute path of a file.
fn cases(file: &str) -> Vec<(Value, Result<usize, Refusal>)> {
    let settings = json!({
        "items": ["a"], "retries": 2, "retry_delay": "1s", "timeout": "1m", "max_running": 3, "max_failures": 4,
        "priority": 5, "lost_after": "40s", "kill_when_lost": true, "retention": "1h", "needs": {"cores": 0.5},
    });
    let pipeline = json!({"retries": 1, "env": {"A": "1"}, "steps": {
        "make": {"items": ["x"], "script": "echo $A$item"},
        "copy": {"each": "make", "command": ["cat", "{in}"]},
        "last": {"after": ["copy"], "script": "cat $inputs/copy/*"},
    }});
    vec![
        (echo(json!({"range": "08..10"})), Ok(0)),
        (echo(json!({"items": ["a b", "$(x)", "Zürich", "007"]})), Ok(0)),
        (json!({"items": [["a", "1"]], "columns": ["key", "value"], "script": "echo $key $value"}), Ok(0)),
        (json!({"items": ["a"], "params": {"n": "3"}, "script": "echo $n $item"}), Ok(0)),
        (echo(json!({"items": ["a"], "stdout": "{}.txt", "env": {"NUMBER": "{#}"}})), Ok(0)),
        (echo(json!({"open": true, "columns": ["url", "depth"]})), Ok(0)),
        (echo(settings), Ok(0)),
        (pipeline, Ok(0)),
        (json!({"items": ["-"], "command": ["cat", file], "cache": true}), Ok(1)),
        (json!({"items": ["-"], "command": ["cat", file], "cache": true, "strict": true}), Err(Usage)),
        (json!({"items": [file], "command": ["cat"], "cache": true, "strict": true}), Err(Usage)),
        (json!({"items": [file], "command": ["cat"], "cache": "v1", "strict": true}), Ok(0)),
        (json!({"items": ["/dev/null"], "script": "/bin/cat $item", "cache": true, "strict": true}), Ok(0)),
        (echo(json!({"items": ["a"], "retry_delay": "1s"})), Ok(1)),
        (json!({"items": ["a"], "script": "echo {in}"}), Ok(1)),
        (json!({"items": ["a"], "script": "echo {in}", "strict": true}), Err(Usage)),
        (json!({"items": ["-"], "command": ["sed", "/x/d"], "cache": true, "strict": true}), Ok(0)),
        (json!({"items": ["-"], "command": ["sed", "-f", file], "cache": true, "strict": true}), Err(Usage)),
        (echo(json!({"items": ["//a/@href", "/^#/d"], "cache": true, "strict": true})), Ok(0)),
        (echo(json!({"items": ["a"], "cache": "false"})), Ok(0)),
        (echo(json!({"items": []})), Err(Usage)),
        (echo(json!({"items": ["a", ["b", "c"]]})), Err(Usage)),
        (echo(json!({"items": ["a"], "range": "1..2"})), Err(Usage)),
        (echo(json!({"items": ["a"], "columns": ["one", "two"]})), Err(Usage)),
        (echo(json!({"items": ["x".repeat(128 << 10)]})), Err(Usage)),
        (echo(json!({"items": ["a/x", "b/x"], "out_name": "{/}"})), Err(Usage)),
        (json!({"range": "1..2", "command": ["cat", "{2}"]}), Err(Usage)),
        (
            json!({"steps": {"a": echo(json!({"after": ["b"]})), "b": echo(json!({"after": ["a"]}))}}),
            Err(Usage),
        ),
        (echo(json!({"items": ["a"], "where": "absent"})), Err(Failed)),
        (json!({"steps": {"a": echo(json!({})), "b": echo(json!({"needs": {"gpu": 99}}))}}), Err(Failed)),
        (echo(json!({"every": "never", "tz": "UTC"})), Err(Usage)),
        (echo(json!({"every": "1d", "tz": "UTC", "cache": true, "strict": true})), Err(Usage)),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn same_form_gives_the_same_batch_warnings_and_error() {
    // A cached batch that is submitted from Rust keeps the hashes of its files in the user's cache.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let fixture = Fixture::start().await;
    let file = fixture.env.path("script.sed").to_str().unwrap().to_owned();
    fs::write(&file, "/x/d\n").unwrap();

    for (form, expected) in cases(&file) {
        let mut outcomes = Vec::new();
        for front_end in FRONT_ENDS {
            let context = format!("{front_end:?}: {:.300}", form.to_string());

            // The server cannot know whether a text names a file, so it only warns.
            let names_file = form["cache"] == true && form.to_string().contains(&file);
            let expected = if names_file && matches!(front_end, FrontEnd::Http) { Ok(1) } else { expected };

            let outcome = fixture.submit(front_end, &form).await;
            assert_eq!(outcome.clone().map(|warnings| warnings.len()), expected, "{context}: {outcome:?}");

            if let Ok(warnings) = outcome {
                outcomes.push((warnings, fixture.take().await));
                assert_eq!(outcomes.last(), outcomes.first(), "{context}");
            }
            assert_eq!(fixture.batches.list().await.unwrap(), [], "{context}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_front_end_repeats_the_key_of_any_other_and_refuses_the_same_items() {
    let fixture = Fixture::start().await;
    let items = many_items();
    let colliding = ["a/x", "b/x"].map(str::to_owned);

    for first in FRONT_ENDS {
        let queue = fixture.queue().await;
        assert_eq!(fixture.add(first, "k", &items).await, Ok(5_000));
        for second in FRONT_ENDS {
            assert_eq!(fixture.add(second, "k", &items).await, Ok(5_000), "{first:?}, {second:?}");
        }
        assert_eq!(fixture.add(first, "k", &items[..4_999]).await, Err(Failed));
        assert_eq!(fixture.add(first, "other", &colliding).await, Err(Usage));

        queue.close().await.unwrap();
        assert_eq!(fixture.add(first, "k", &items).await, Ok(5_000));
        assert_eq!(fixture.add(first, "late", &items[..1]).await, Err(Failed));
        assert!(fixture.batches.withdraw(queue.id()).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn addition_that_a_released_front_end_began_is_completed() {
    let fixture = Fixture::start().await;
    let items = many_items();
    let stored = Vec::from_iter(items.iter().map(|value| Item::new(vec![value.clone().into()], None)));

    // The CLI and the HTTP API of 0.1.14 put this many of these items into a page.
    for page_len in [2_296, 2_118] {
        for front_end in FRONT_ENDS {
            let id = fixture.queue().await.id();
            let mut writer = Writer::new(&fixture.batches, id, None);
            for (key, page) in (first_page_key()..).zip(stored.chunks_exact(page_len)) {
                writer.add_page(id, key, Items::List(page.to_vec()), false).await.unwrap();
            }

            assert_eq!(fixture.add(front_end, "k", &items).await, Ok(5_000));
            assert!(fixture.batches.items(id, &Vec::from_iter(0..5_000)).await.unwrap() == stored);
            assert!(fixture.batches.withdraw(id).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_requests_stay_valid_and_read_no_file_of_the_server() {
    let fixture = Fixture::start().await;
    let mut form = echo(json!({"items": ["a"], "strict": true, "retry_delay": "1s"}));
    form["command"].as_array_mut().unwrap().extend([json!(":::"), json!("::::")]);
    assert_eq!(fixture.submit(FrontEnd::Http, &form).await.unwrap().len(), 1);
    assert_eq!(fixture.take().await[0].outputs, [(0, b"::: :::: a\n".to_vec())]);

    let form = json!({"items": ["/absent"], "command": ["cat"], "cache": true, "dry_run": true});
    assert_eq!(
        fixture.submit(FrontEnd::Http, &form).await.unwrap(),
        ["the cache does not notice changes of /absent"]
    );

    // Only an edition refuses an item that looks like a path.
    let mut form = echo(json!({"items": ["/products/17"], "cache": true, "strict": true, "dry_run": true}));
    assert_eq!(fixture.submit(FrontEnd::Http, &form).await.unwrap().len(), 1);
    form["edition"] = json!(2027);
    assert_eq!(fixture.submit(FrontEnd::Http, &form).await, Err(Usage));

    let form = echo(json!({"items": ["a", "../x"], "stdout": "{}", "dry_run": true}));
    assert_eq!(fixture.submit(FrontEnd::Http, &form).await, Err(Usage));

    // These names would collide only if the queue were empty.
    fixture
        .submit(FrontEnd::Http, &echo(json!({"open": true, "range": "1..9", "out_name": "{}{#}"})))
        .await
        .unwrap();
    let items = Vec::from_iter("a1 b c d e f g h i j a".split(' ').map(str::to_owned));
    assert_eq!(fixture.add(FrontEnd::Http, "k", &items).await, Ok(20));
    fixture.take().await;

    let form = json!({"open": true, "command": ["cat"], "file_columns": ["1"]});
    fixture.submit(FrontEnd::Cli, &form).await.unwrap();
    let path = [fixture.env.path("worker.toml").display().to_string()];
    assert_eq!(fixture.add(FrontEnd::Http, "k", &path).await, Err(Usage));
    assert_eq!(fixture.add(FrontEnd::Cli, "k", &path).await, Ok(1));
    assert_eq!(fixture.add(FrontEnd::Rust, "k", &path).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_and_rust_save_the_same_files_of_a_pipeline() {
    let fixture = Fixture::start().await;
    let form = json!({"steps": {
        "make": {"items": ["a"], "out_name": "{}", "script": "echo $item >$out"},
        "writes": {"each": "make", "script": "cat $in $in >$out"},
        "prints": {"each": "make", "script": "cat $in"},
    }});
    fixture.submit(FrontEnd::Http, &form).await.unwrap();

    let pipeline = CommandBatch::attach(&fixture.batches, NAME).await.unwrap();
    assert_eq!(pipeline.save_files(fixture.env.path("rust")).await, Ok(BatchState::Succeeded));
    fixture.cli(&format!("batch get {NAME} cli")).unwrap();

    for directory in ["rust", "cli"].map(|name| fixture.env.path(name)) {
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        assert_eq!(fs::read_to_string(directory.join("writes/a")).unwrap(), "a\na\n");
        assert_eq!(fs::read_to_string(directory.join("prints/a")).unwrap(), "a\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doubtful_items_are_refused_unless_their_key_has_added_them() {
    // An addition from Rust to a cached queue opens the table of hashes in the user's cache.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let fixture = Fixture::start().await;
    let form = echo(json!({"open": true, "cache": true, "strict": true, "out_name": "{/}"}));

    for values in [["a", "a"], ["a", "/etc/passwd"]] {
        fixture.submit(FrontEnd::Http, &form).await.unwrap();
        let id = fixture.batches.find(NAME).await.unwrap().id;
        let items = values.map(str::to_owned);
        for front_end in FRONT_ENDS {
            if values[1] == "/etc/passwd" && matches!(front_end, FrontEnd::Http) {
                continue;
            }
            assert_eq!(fixture.add(front_end, "k", &items).await, Err(Usage), "{front_end:?}: {values:?}");
        }

        let page = Items::List(values.map(|value| Item::new(vec![value.into()], None)).into());
        Writer::new(&fixture.batches, id, None).add_page(id, first_page_key(), page, true).await.unwrap();
        for front_end in FRONT_ENDS {
            assert_eq!(fixture.add(front_end, "k", &items).await, Ok(2), "{front_end:?}: {values:?}");
        }

        // The server cannot know whether a text names a file.
        assert!(fixture.add(FrontEnd::Http, "new", &["/products/17".to_owned()]).await.is_ok());
        assert!(fixture.batches.withdraw(id).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn edition_gives_the_same_files_through_every_front_end() {
    let fixture = Fixture::start().await;
    let form = json!({"edition": 2027, "steps": {
        "a": {"items": ["y", "x", "y"], "script": "echo a$item"},
        "b": {"items": ["y", "y", "x"], "script": "echo b$item"},
        "both": {"join": ["a", "b"], "script": "cat $indir/*/*"},
        "last": {"after": ["both"], "script": "cat $inputs/both.list"},
    }});

    for front_end in FRONT_ENDS {
        assert_eq!(fixture.submit(front_end, &form).await, Ok(Vec::new()));
        let out = fixture.env.path(&format!("{front_end:?}"));
        CommandBatch::attach(&fixture.batches, NAME).await.unwrap().save_files(&out).await.unwrap();

        let saved = ["both/y@2", "last/1"].map(|path| fs::read_to_string(out.join(path)).unwrap());
        assert_eq!(saved, ["ay\nby\n", "both/y\nboth/x\nboth/y@2\n"]);
        fixture.take().await;
    }
}
