//! A task's output type may need a self-describing format such as JSON. The task still succeeds, and a caller
//! that requests the output gets an error that explains the problem.

use phalanx::EndSummary;
use phalanx::prelude::*;
use tests::soon;

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Verdict {
    Points(u8),
    Text(String),
}

job_class! { struct Judge = "judge", version 1 { task: () => Verdict, event: Verdict, error: AnyError } }

async fn judge(cx: TaskContext<Judge>, (): ()) -> Result<Verdict, AnyError> {
    cx.emit(Verdict::Points(7)).await?;
    Ok(Verdict::Text("well done".to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn task_succeeds_although_its_output_cannot_be_decoded() {
    let secret = Secret::random();
    let control = Control::builder("unread", &secret).id("unread-c").listen("127.0.0.1:0");
    let control = control.job::<Judge>(task_fn(judge)).start().await.unwrap();
    soon("the control node is ready", control.wait_ready()).await.unwrap();
    let worker = control.worker(control.id());
    let task = worker.start::<Judge>(()).await.unwrap();
    let error = soon("the task ends", task.output()).await.unwrap_err();
    assert!(error.to_string().contains("Verdict") && error.to_string().contains("untagged"), "{error}");
    let ended = worker.ended_tasks().await.unwrap();
    assert_eq!(ended.iter().map(|ended| &ended.end).collect::<Vec<_>>(), [&EndSummary::Done]);
    control.shutdown().await;
}
