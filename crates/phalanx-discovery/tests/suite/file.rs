//! Tests the file strategy with a real file that is written, replaced, truncated and removed.

use std::fs;
use std::time::Duration;

use phalanx_discovery::{
    Discover, DiscoverContext, DiscoverError, DynDiscover, Journal, PeersFile, StrategyAddress,
};
use tempfile::TempDir;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

struct Fixture {
    directory: TempDir,
    strategy: DynDiscover,
    context: DiscoverContext,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let text = format!("phalanx://{}/peers;discover=file", directory.path().display());
        let strategy = text.parse::<StrategyAddress>().unwrap().strategy().unwrap();
        Self { directory, strategy, context: DiscoverContext::system() }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, text: impl AsRef<[u8]>) {
        fs::write(self.path("peers"), text).unwrap();
    }

    async fn find(&self) -> Result<Vec<String>, String> {
        let found =
            self.strategy.find(&self.context).await.map_err(|error: DiscoverError| error.to_string())?;
        Ok(found.iter().map(|candidate| candidate.socket.to_string()).collect())
    }

    async fn changed(&self) {
        timeout(TIMEOUT, self.strategy.changed(&self.context)).await.unwrap();
    }
}

#[tokio::test]
async fn addresses_in_the_file_are_found() {
    let fixture = Fixture::new();
    fixture.write("# controls\n10.0.0.1\n10.0.0.2:5, [::1]:6 # two more\n\nlocalhost:9\n");
    let found = fixture.find().await.unwrap();
    assert_eq!(found[..3], ["10.0.0.1:7000", "10.0.0.2:5", "[::1]:6"]);
    assert!(found.contains(&"127.0.0.1:9".to_owned()), "{found:?}");
    fixture.write("# nobody yet\n");
    assert_eq!(fixture.find().await, Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_file_change_is_detected() {
    let fixture = Fixture::new();
    fixture.write("10.0.0.1:1\n");
    assert_eq!(fixture.find().await.unwrap(), ["10.0.0.1:1"]);
    // Replace the file by renaming, as editors do, with one of the same length.
    fs::write(fixture.path("peers.new"), "10.0.0.1:2\n").unwrap();
    fs::rename(fixture.path("peers.new"), fixture.path("peers")).unwrap();
    fixture.changed().await;
    assert_eq!(fixture.find().await.unwrap(), ["10.0.0.1:2"]);
    // Overwrite the file in place.
    fixture.write("10.0.0.1:33\n");
    fixture.changed().await;
    assert_eq!(fixture.find().await.unwrap(), ["10.0.0.1:33"]);
    // Delete the file and create it again.
    fs::remove_file(fixture.path("peers")).unwrap();
    fixture.changed().await;
    assert!(fixture.find().await.unwrap_err().contains("does not exist"));
    fixture.write("10.0.0.1:4\n");
    fixture.changed().await;
    assert_eq!(fixture.find().await.unwrap(), ["10.0.0.1:4"]);
    // No further change is reported, even after two more polls.
    assert!(timeout(Duration::from_millis(2_500), fixture.strategy.changed(&fixture.context)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn change_is_reported_once_without_a_lookup() {
    let fixture = Fixture::new();
    fixture.find().await.unwrap_err();
    fixture.write("10.0.0.1:1\n");
    fixture.changed().await;
    assert!(timeout(Duration::from_millis(1_500), fixture.strategy.changed(&fixture.context)).await.is_err());
}

#[tokio::test]
async fn errors_name_the_file_and_the_problem() {
    let fixture = Fixture::new();
    let assert_fails = async |expected: &str| {
        let error = fixture.find().await.unwrap_err();
        let path = fixture.path("peers").display().to_string();
        assert!(error.contains(expected) && error.contains(&path), "{error}");
    };
    assert_fails("create it").await;
    fixture.write("\n10.0.0");
    assert_fails("line 2").await;
    fixture.write([0xff, 0xfe, b'a']);
    assert_fails("line 1").await;
    fixture.write(b"# B\xfcro\n10.0.0.1\n10.0.0.2 b\xfcro\n");
    assert_eq!(fixture.find().await.unwrap(), ["10.0.0.1:7000", "10.0.0.2:7000"]);
    fixture.write("10.0.0.1\n".repeat(7_000));
    assert_fails("peers").await;
    fixture.write("#".repeat(usize::try_from(PeersFile::BYTES_MAX).unwrap()));
    assert_eq!(fixture.find().await, Ok(vec![]));
    fixture.write("#".repeat(usize::try_from(PeersFile::BYTES_MAX).unwrap() + 1));
    assert_fails("longer than 65536").await;
    fs::remove_file(fixture.path("peers")).unwrap();
    fs::create_dir(fixture.path("peers")).unwrap();
    assert_fails("not a file").await;
}

#[tokio::test]
async fn addresses_are_recorded_in_the_journal() {
    let fixture = Fixture::new();
    fixture.write("10.0.0.1\nbad name");
    let journal = Journal::default();
    let context = fixture.context.clone().with_journal(journal.clone());
    fixture.write("10.0.0.1, 10.0.0.2:5");
    fixture.strategy.find(&context).await.unwrap();
    let attempts = journal.attempts();
    assert_eq!(attempts[0].kind, "file");
    assert_eq!(
        attempts[0].outcome,
        Ok(vec!["phalanx://10.0.0.1".to_owned(), "phalanx://10.0.0.2:5".to_owned()])
    );
}
