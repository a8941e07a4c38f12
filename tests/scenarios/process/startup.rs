//! A start is confirmed only once a supervisor runs the program, because until then the program would not
//! survive its worker.

use std::fs;

use phalanx_operator::api::tasks::program::start;
use tests::{first, soon};

use super::fixture::{Fixture, policy_with_wrapper, shell};

/// A script that counts its polls in the file `polls` until the file `go` exists.
const WAIT_FOR_GO: &str = "until [ -e go ]; do echo >>polls || exit; sleep 0.02; done";

#[tokio::test(flavor = "multi_thread")]
async fn start_reports_the_outcome_of_a_slow_supervisor() {
    for (ending, succeeds) in [(r#"exec "$@""#, true), ("exit 1", false)] {
        let directory = tempfile::tempdir().unwrap();
        let (polls, go) = (directory.path().join("polls"), directory.path().join("go"));
        let policy = policy_with_wrapper(directory.path(), &format!("{WAIT_FOR_GO}; {ending}"));
        let fixture = Fixture::start("slow-c", directory.path().to_owned(), [("slow-w", policy)]).await;
        let worker = fixture.worker("slow-w");
        let mut started = Box::pin(start(&worker, shell("read line").open_stdin(), drop));
        let has_waited = async || fs::read(&polls).ok().filter(|polls| polls.len() >= 10);
        tokio::select! {
            early = &mut started => panic!("answered before the supervisor ran: {:?}", early.map(drop)),
            _ = first("the supervisor is held back", has_waited) => fs::write(go, "").unwrap(),
        }
        let started = soon("the start is answered", started).await.map(drop);
        assert_eq!(started.is_ok(), succeeds, "{started:?}");
        fixture.cluster.shutdown().await;
    }
}
