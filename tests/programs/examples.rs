//! Runs the example that the environment variable `EXAMPLE` names. One executable for all tested examples compiles the
//! framework's generic code only once.

#[path = "../../examples/autoscale.rs"]
mod autoscale;
#[path = "../../examples/batch.rs"]
mod batch;
#[path = "../../examples/conference/main.rs"]
mod conference;
#[path = "../../examples/double.rs"]
mod double;
#[path = "../../examples/labels.rs"]
mod labels;
#[path = "../../examples/leader_election.rs"]
mod leader_election;
#[path = "../../examples/queue_service/main.rs"]
mod queue_service;
#[path = "../../examples/resize.rs"]
mod resize;
#[path = "../../examples/task_and_commands.rs"]
mod task_and_commands;
#[path = "../../examples/time_series/main.rs"]
mod time_series;
#[path = "../../examples/topics.rs"]
mod topics;
#[path = "../../examples/transcode.rs"]
mod transcode;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    match std::env::var("EXAMPLE")?.as_str() {
        "autoscale" => autoscale::main(),
        "batch" => batch::main(),
        "conference" => Ok(conference::main()?),
        "double" => double::main(),
        "labels" => labels::main(),
        "leader_election" => leader_election::main(),
        "queue_service" => Ok(queue_service::main()?),
        "resize" => resize::main(),
        "task_and_commands" => task_and_commands::main(),
        "time_series" => time_series::main(),
        "topics" => topics::main(),
        "transcode" => transcode::main(),
        unknown => Err(format!("there is no example {unknown:?}").into()),
    }
}
