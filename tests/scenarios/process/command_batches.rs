//! A Rust program runs batches of commands, with local files in and out.

use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::sync_channel;

use futures_util::TryStreamExt;
use phalanx::{BatchErrorKind, BatchSettings, BatchState, Batches, Resources};
use phalanx_operator::{CommandBatch, CommandBatchBuilder, CommandResult};
use tempfile::TempDir;
use tests::{soon, until};

use super::fixture::{Fixture, policy};

async fn start() -> (Fixture, Batches, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let fixture =
        Fixture::start("commands-c", directory.path().into(), [("commands-w", policy(directory.path()))])
            .await;
    let batches = fixture.cluster.control("commands-c").batches();
    (fixture, batches, directory)
}

fn write(directory: &TempDir, name: &str, text: &str) -> PathBuf {
    let path = directory.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path
}

async fn results(batch: &CommandBatch) -> Vec<CommandResult> {
    let mut all: Vec<_> = soon("the batch ends", batch.results().await.unwrap().try_collect()).await.unwrap();
    all.sort_by_key(|result| result.index);
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn files_go_in_and_out_and_a_failed_item_is_retried_with_a_new_script() {
    let (fixture, batches, directory) = start().await;
    let (path, large) = (|name: &str| directory.path().join(name), "x".repeat(600_000));
    write(&directory, "inputs/empty", "");
    write(&directory, "inputs/sub/large", &large);
    let script =
        write(&directory, "job.sh", "cat header $1 > $2; test -s $1 || { echo no data >&2; exit 3; }");
    let builder = CommandBatchBuilder::new(["sh", "job.sh", "{in}", "{out}"])
        .each(path("inputs"))
        .upload(script)
        .share(write(&directory, "header", "> "));
    let batch = tokio::spawn(async move { builder.submit(&batches).await }).await.unwrap().unwrap();

    assert_eq!(soon("the batch ends", batch.save_files(path("out"))).await, Ok(BatchState::Failed));
    assert!(fs::read_to_string(path("out/sub/large")).unwrap() == format!("> {large}"));
    assert!(!path("out/empty").exists());
    let failed = results(&batch).await.remove(0);
    assert_eq!((failed.values[0].to_str(), failed.exit_code), (Some("empty"), Some(3)));
    assert_eq!(failed.stderr().await.unwrap(), "no data\n");
    failed.save_files(path("partial")).await.unwrap();
    assert_eq!(fs::read_to_string(path("partial/empty")).unwrap(), "> ");

    batch.replace_files(&[write(&directory, "job.sh", "cat header header > $2")], &[]).await.unwrap();
    batch.retry().await.unwrap();
    assert_eq!(soon("the retry ends", batch.save_files(path("out"))).await, Ok(BatchState::Succeeded));
    assert_eq!(fs::read_to_string(path("out/empty")).unwrap(), "> > ");
    let attempts = batch.attempts(0).await.unwrap();
    assert_eq!(attempts.iter().map(|it| it.exit_code).collect::<Vec<_>>(), [Some(3), Some(0)]);
    assert_eq!(attempts[0].stderr().await.unwrap(), "no data\n");
    assert_eq!(batch.attempts(2).await.unwrap_err().kind(), BatchErrorKind::Invalid);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_stores_nothing_and_warnings_reach_the_program() {
    let (fixture, batches, directory) = start().await;
    let input = write(&directory, "inputs/a", "");
    std::os::unix::fs::symlink("a", input.with_file_name("link")).unwrap();
    let builder = || {
        CommandBatchBuilder::new(["/bin/echo", "{in}", "{out}"]).name("echo").each(input.parent().unwrap())
    };
    let (sender, warnings) = sync_channel(8);
    let run = builder()
        .on_warning(move |text| sender.send(text.to_owned()).unwrap())
        .dry_run(&batches)
        .await
        .unwrap();
    assert_eq!(run.commands, [["/bin/echo", "./in/a", "./out/a"]]);
    assert!(warnings.try_recv().unwrap().contains("skipping 1 symbolic link"));
    let refusal = async |builder: CommandBatchBuilder| builder.submit(&batches).await.unwrap_err().kind();
    assert_eq!(refusal(builder().strict()).await, BatchErrorKind::Invalid);
    // The memory can double only if the items need some.
    assert_eq!(refusal(builder().max_memory(1 << 30)).await, BatchErrorKind::Invalid);
    assert_eq!(refusal(builder().needs(Resources::new().cores(1e5))).await, BatchErrorKind::Unschedulable);

    let batch = builder().submit(&batches).await.unwrap();
    assert_eq!(refusal(builder()).await, BatchErrorKind::Conflict);
    assert!(results(&batch).await[0].warning.is_some(), "the item has written no file");
    assert_eq!(batch.warnings().await.unwrap().len(), 1);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_file_runs_as_a_pipeline_or_a_schedule() {
    const STEPS: &str = "
        name = 'greet'
        params.word = 'hello'
        steps.names.command = ['/bin/echo', 'Ada']
        steps.greetings = { each-line = 'names', command = ['/bin/echo', '{params.word}', '{}'] }";
    let (fixture, batches, directory) = start().await;
    let builder = CommandBatchBuilder::from_toml(STEPS, &[("word", "hi")]).unwrap();
    let pipeline = builder.submit(&batches).await.unwrap();
    assert_eq!(soon("the pipeline ends", pipeline.wait()).await, Ok(BatchState::Succeeded));
    assert!(pipeline.results().await.is_err());
    let step = CommandBatch::attach(&batches, "greet:greetings").await.unwrap();
    assert_eq!(results(&step).await[0].stdout().await.unwrap(), "hi Ada\n");
    let listed = batches.list().await.unwrap();
    assert_eq!((listed.len(), &*listed[0].name, listed[0].progress.succeeded), (1, "greet", 2));
    assert!(listed[0].steps.iter().any(|it| it.name == step.name()));
    pipeline.remove().await.unwrap();
    assert!(batches.list().await.unwrap().is_empty());

    let file = write(&directory, "nightly.toml", &format!("every = '30 2 * * *'{STEPS}"));
    let builder = || CommandBatchBuilder::from_file(&file, &[]).unwrap();
    assert!(builder().submit(&batches).await.is_err());
    assert_eq!(builder().schedule(&batches).await.unwrap().schedule.name, "greet");
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_item_shows_its_output_and_can_be_cancelled() {
    let (fixture, batches, _directory) = start().await;
    let builder = CommandBatchBuilder::new(["sh", "-c", "echo $0; exec sleep 600", "{}"]).items([7]);
    let batch = builder.submit(&batches).await.unwrap();
    until("the output arrives", async || {
        batch.live_output(0).await.unwrap().is_some_and(|[out, _]| out == "7\n")
    })
    .await;
    assert!(batch.set(BatchSettings::new().max_memory(1 << 30)).await.is_err(), "the item needs no memory");
    assert_eq!(batch.cancel_items(&[0]).await.unwrap(), [0]);
    assert_eq!(results(&batch).await[0].exit_code, None);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forecast_counts_the_cached_items_until_the_cache_is_cleared() {
    // A cached batch keeps the hashes of its inputs in the user's home directory.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let (fixture, batches, directory) = start().await;
    write(&directory, "inputs/large", &"x".repeat(600_000));
    let builder =
        || CommandBatchBuilder::new(["cat", "{in}"]).each(directory.path().join("inputs")).cache("1");
    results(&builder().submit(&batches).await.unwrap()).await;
    write(&directory, "inputs/new", &"y".repeat(600_000));
    let counts = async || builder().forecast(&batches).await.map(|it| (it.cached, it.would_run)).unwrap();
    until("the result is cached", async || counts().await == (1, 1)).await;
    assert_eq!(batches.cache_usage(false).await.unwrap().len(), 1);
    batches.clear_cache(false).await.unwrap();
    assert_eq!(counts().await, (0, 2));
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_takes_values_and_files_until_it_is_closed() {
    let (fixture, batches, directory) = start().await;
    let queue = CommandBatchBuilder::new(["/bin/echo", "{}"]).queue().submit(&batches).await.unwrap();
    assert_eq!(queue.add([["a"]], None).await, Ok(Some(0)));
    for queue in [queue.clone(), queue.clone()] {
        let adding = tokio::spawn(async move { queue.add([["b"], ["c"]], Some("key")).await });
        assert_eq!(adding.await.unwrap(), Ok(Some(1)));
    }
    assert_eq!(queue.add([["d"]], Some("key")).await.unwrap_err().kind(), BatchErrorKind::Conflict);
    assert_eq!(queue.add([["d", "e"]], None).await.unwrap_err().kind(), BatchErrorKind::Invalid);
    queue.close().await.unwrap();
    assert_eq!(queue.add([["d"]], None).await.unwrap_err().kind(), BatchErrorKind::Conflict);
    let last = results(&queue).await.pop().unwrap();
    assert_eq!((last.index, &*last.stdout().await.unwrap()), (2, &b"c\n"[..]));

    let (first, more) = (write(&directory, "first/a", ""), write(&directory, "more/b", &"x".repeat(600_000)));
    let builder = CommandBatchBuilder::new(["cat", "{in}"]).each(first.parent().unwrap());
    let queue = builder.queue().submit(&batches).await.unwrap();
    assert_eq!(queue.add_files(more.parent().unwrap(), None).await, Ok(Some(1)));
    queue.close().await.unwrap();
    assert_eq!(results(&queue).await[1].stdout().await.unwrap().len(), 600_000);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_items_are_listed_with_a_reason() {
    let (fixture, batches, _directory) = start().await;
    let builder = CommandBatchBuilder::from_toml("command = ['sleep', '{}']\nmax-running = 1", &[]).unwrap();
    let batch = builder.items(600..603).queue().submit(&batches).await.unwrap();
    let item = |index: u64| (index, vec![(600 + index).to_string()]);
    until("two items wait", async || batch.waiting_items(0, 9).await == Ok(vec![item(1), item(2)])).await;
    assert_eq!(batch.waiting_items(0, 1).await.unwrap(), [item(1)]);
    assert_eq!(batch.waiting_items(2, 9).await.unwrap(), [item(2)]);
    assert!(batch.attempts(2).await.unwrap().is_empty());
    until("a reason is known", async || {
        !batches.describe(batch.name()).await.unwrap().wait_reasons.is_empty()
    })
    .await;
    // No worker is granted an item that is added during a pause.
    batch.pause().await.unwrap();
    batch.add([[603]], None).await.unwrap();
    batch.cancel_items(&[3]).await.unwrap();
    assert_eq!(batch.attempts(3).await.unwrap()[0].worker, None);
    batch.cancel().await.unwrap();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handle_keeps_the_builders_settings_for_local_files() {
    const FILE: &str =
        "command = ['sh', 'job.sh', '{in}']\nupload = ['job.sh']\neach = 'first'\nexclude = ['*.bin']";
    let (fixture, batches, directory) = start().await;
    let path = |name: &str| directory.path().join(name);
    for name in ["job.sh", "first/a", "more/b", "more/c.bin"] {
        write(&directory, name, "");
    }
    std::os::unix::fs::symlink("b", path("more/link")).unwrap();
    let file = write(&directory, "batch.toml", FILE);
    let builder = || CommandBatchBuilder::from_file(&file, &[]).unwrap().queue();
    let strict = builder().strict().submit(&batches).await.unwrap();
    assert_eq!(strict.add_files(path("more"), None).await.unwrap_err().kind(), BatchErrorKind::Invalid);

    let (sender, warnings) = sync_channel(8);
    let builder = builder().on_warning(move |text| sender.send(text.to_owned()).unwrap());
    let queue = builder.submit(&batches).await.unwrap();
    write(&directory, "job.sh", "echo new");
    queue.replace_files(&["job.sh".into()], &[]).await.unwrap();
    queue.add_files(path("more"), None).await.unwrap();
    let warning = warnings.try_iter().find(|text| text.contains("symbolic link")).unwrap();
    assert!(queue.warnings().await.unwrap().contains(&warning));
    queue.close().await.unwrap();
    let last = results(&queue).await.pop().unwrap();
    assert_eq!((last.index, &*last.stdout().await.unwrap()), (1, &b"new\n"[..]));
    assert_eq!(queue.save_files(path("more/../first")).await.unwrap_err().kind(), BatchErrorKind::Invalid);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_names_do_not_prevent_saving_later_files() {
    const FILE: &str = "command = ['sh', '-c', 'cat $0 > $1', '{in}', '{out}']\nmax-running = 1";
    let (fixture, batches, directory) = start().await;
    let path = |name: &str| directory.path().join(name);
    for name in ["first/a", "first/b", "first/c/d", "more/a", "more/b/d", "more/c", "more/later"] {
        write(&directory, name, name);
    }
    let builder = CommandBatchBuilder::from_toml(FILE, &[]).unwrap().each(path("first"));
    let queue = builder.queue().submit(&batches).await.unwrap();
    queue.add_files(path("more"), None).await.unwrap();
    queue.close().await.unwrap();
    let error = soon("the batch ends", queue.save_files(path("out"))).await.unwrap_err();
    assert_eq!(error.kind(), BatchErrorKind::Storage);
    assert_eq!(fs::read_to_string(path("out/later")).unwrap(), "more/later");
    fixture.cluster.shutdown().await;
}
