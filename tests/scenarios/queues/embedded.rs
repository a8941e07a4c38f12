//! An application backs up, restores and restarts the nodes that it embeds.

use std::path::Path;

use phalanx::prelude::*;
use phalanx::{Environment, FileStore};
use phalanx_operator::{Backups, Client, Server, Socket};
use tests::soon;

job_class! { struct Echo = "echo", version 1 { task: u32 => u32 } }

async fn start(secret: &Secret, store: &Path) -> Control {
    let environment = Environment::real().unwrap().with_store(FileStore::open(store).unwrap());
    let builder = Control::builder("shop", secret).id("web").listen("127.0.0.1:0").environment(environment);
    let control = builder.start().await.unwrap();
    control.wait_ready().await.unwrap();
    control
}

async fn serve(control: &Control, socket: &Path) -> (Server, Client) {
    let server = Server::start(control.clone(), Some(Socket::bind(socket).await.unwrap()));
    (server, Client::connect_socket(socket).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restores_a_queue_and_the_vault() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    let secret = Secret::random();
    let backups = Backups::new(path("backups"));

    let lost = start(&secret, &path("lost")).await;
    let (server, client) = serve(&lost, &path("run/lost.sock")).await;
    lost.batch::<Echo>([]).name("queue").open().await.unwrap().push(7).key("order").await.unwrap();
    assert_eq!(client.vault().put("password", "correct horse").await.unwrap(), 1);
    soon("the backup is saved", backups.save(&client)).await.unwrap();
    assert_eq!(backups.list().unwrap().len(), 1);
    lost.shutdown().await;
    server.close().await;

    let control = start(&secret, &path("new")).await;
    let (_server, client) = serve(&control, &path("run/new.sock")).await;
    soon("the backup is restored", backups.restore(&client, None)).await.unwrap();
    assert_eq!(client.vault().names().await.unwrap(), ["password"]);
    assert!(client.vault().remove("password").await.unwrap());
    assert!(!client.vault().remove("password").await.unwrap());

    let worker = Worker::builder("shop", &secret).peers(control.local_addr());
    let _worker = worker.job::<Echo>(task_fn(async |number: u32| Ok(number))).start().await.unwrap();
    let queue = control.batch::<Echo>([]).name("queue").open().await.unwrap();
    let item = queue.push(8).key("order").await.unwrap();
    assert_eq!(soon("the item ends", item.output()).await.unwrap().unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_releases_the_store_although_handles_remain() {
    let directory = tempfile::tempdir().unwrap();
    let secret = Secret::random();
    let mut handles = Vec::new();
    for index in 0..3 {
        let control = start(&secret, &directory.path().join("store")).await;
        let queue = control.batch::<Echo>([]).name("queue").open().await.unwrap();
        assert_eq!(queue.push(1).await.unwrap().index(), index);

        control.shutdown().await;
        handles.push((control, queue));
    }
}
