//! Pushes an item with a delay to a queue of commands, and prints the item's output.
//!
//! Create the queue with `phalanx batch run --open --detach --name inbox -- echo`, and pass the socket of a control node
//! and the queue's name.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use phalanx::job_class;
use phalanx_operator::Client;

job_class! {
    /// The class of a queue of commands. An array is encoded without its length, so the item's value is that text.
    struct Commands = "process", version 1 { task: [u8; 5] => [u8; 5] }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [socket, name] = &arguments[..] else { return Err("usage: delayed_item SOCKET QUEUE".into()) };

    let batches = Client::connect_socket(Path::new(socket)).await?.batches();
    let queue = batches.attach::<Commands>(name).await?;
    let item = queue.push(*b"later").delay(Duration::from_millis(200)).await?;

    println!("{}", String::from_utf8_lossy(&item.output().await??));
    Ok(())
}
