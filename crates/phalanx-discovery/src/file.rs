//! Discovery from a list of addresses in a file.
//!
//! The file is read again at each lookup, so a person or a configuration tool can change it at any time. An
//! invalid address does not affect the others. If no address can be read, the lookup fails and the caller
//! keeps its previous candidates.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx_base::{Address, saved_text};

use crate::invalid_lines::{InvalidLine, InvalidLineLog};
use crate::watched_path::{FileVersion, WatchedPath};
use crate::{
    Attempt, Candidates, Discover, DiscoverContext, DiscoverError, DynDiscover, PeersError, Refresh,
    StaticPeers, StrategyAddress, StrategyError,
};

/// How often [`Discover::changed`] polls the file: often enough for a user who has just saved it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A strategy that reads the addresses of control nodes from a file, which may change at any time.
///
/// Addresses are separated by newlines, white space or commas. A `#` starts a comment that runs to the end of
/// the line. Host names are resolved at each lookup. The file may have at most [`PeersFile::BYTES_MAX`] bytes
/// and [`StaticPeers::PEERS_MAX`] addresses.
///
/// The file is read at each lookup, every 5 s by default. [`Discover::changed`] polls its modification time,
/// length and inode every second, so it also notices editors that replace the file. An invalid address is
/// ignored with a warning that gives its line number. If the file is missing, is too long or has only invalid
/// addresses, the lookup fails and the caller keeps its previous candidates. Update the file by renaming a
/// new one over it, so that no node reads a partial file.
///
/// Address syntax: `phalanx:///etc/phalanx/peers;discover=file`, optionally with `refresh=` (default `5s`).
///
/// ```
/// use phalanx_discovery::{PeersFile, Refresh};
///
/// let peers = PeersFile::new("/etc/phalanx/peers").refresh(Refresh::Once);
/// ```
#[derive(Debug)]
pub struct PeersFile {
    file: WatchedPath,
    refresh: Refresh,
    /// The parsed contents of the file at the last read. The `StaticPeers` in it is reused, so that a host
    /// name that keeps failing to resolve is not logged again at each lookup.
    last: Mutex<Option<ParsedFile>>,
    invalid: InvalidLineLog,
}

/// The text of a peers file, and the peers parsed from it.
#[derive(Debug, Clone)]
struct ParsedFile {
    text: Arc<str>,
    peers: Arc<StaticPeers>,
    /// The entries that were ignored because they are not valid addresses.
    invalid: Arc<[InvalidLine]>,
}

/// An error from reading or parsing a peers file.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("the peers file {0} does not exist: create it, with one address per line")]
    Missing(PathBuf),
    #[error("the peers file path {0} is not a file")]
    NotAFile(PathBuf),
    #[error("cannot read the peers file {0}: {1}; check its permissions")]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("the peers file {0} is longer than {max} bytes: check that the path is correct", max = PeersFile::BYTES_MAX)]
    TooLong(PathBuf),
    #[error("{0}: {1}")]
    Peers(PathBuf, #[source] PeersError),
    #[error("{0} contains no valid address: {1}")]
    NoValidAddress(PathBuf, InvalidLine),
}

impl PeersFile {
    /// The maximum size of the peers file in bytes: 128 bytes for each of 512 addresses.
    pub const BYTES_MAX: u64 = 64 * 1_024;

    /// Creates a strategy for the file at `path`. The file is not accessed until the first lookup.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let (file, refresh) = (WatchedPath::new(path.into()), Refresh::default());
        Self { file, refresh, last: Mutex::new(None), invalid: InvalidLineLog::default() }
    }

    /// Sets how often the file is read until the cluster has formed.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Reads and parses the current contents of the peers file.
    async fn read(&self) -> Result<ParsedFile, DiscoverError> {
        let path = self.file.path().to_owned();
        let read = tokio::task::spawn_blocking(move || (FileVersion::of(&path), read(&path)));
        let (version, text) = read.await.map_err(DiscoverError::other)?;
        self.file.update(version);
        self.parse(&text.map_err(DiscoverError::other)?).map_err(DiscoverError::other)
    }

    fn parse(&self, text: &str) -> Result<ParsedFile, FileError> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(parsed) = last.as_ref().filter(|parsed| *parsed.text == *text) {
            return Ok(parsed.clone());
        }
        let path = self.file.path();
        let (addresses, invalid) = addresses(text);
        if addresses.len() > StaticPeers::PEERS_MAX {
            return Err(FileError::Peers(path.to_owned(), PeersError::TooMany));
        }
        if let ([], [first, ..]) = (&addresses[..], &invalid[..]) {
            return Err(FileError::NoValidAddress(path.to_owned(), first.clone()));
        }
        self.invalid.report(path, invalid.clone());
        let parsed = ParsedFile {
            text: text.into(),
            peers: Arc::new(StaticPeers::new(addresses)),
            invalid: invalid.into(),
        };
        *last = Some(parsed.clone());
        Ok(parsed)
    }
}

/// Parses `text` into valid addresses and invalid entries.
fn addresses(text: &str) -> (Vec<Address>, Vec<InvalidLine>) {
    let (mut addresses, mut invalid) = (Vec::new(), Vec::new());
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let content = line.split('#').next().unwrap_or_default();
        for token in content.split(|c: char| c == ',' || c.is_whitespace()).filter(|token| !token.is_empty())
        {
            match token.parse() {
                Ok(address) => addresses.push(address),
                Err(error) => invalid.push(InvalidLine::new(number, token.as_bytes(), &error)),
            }
        }
    }
    (addresses, invalid)
}

/// Reads the peers file as text. The path may refer to any type of file, of any size or encoding.
fn read(path: &Path) -> Result<String, FileError> {
    let owned = || path.to_owned();
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => FileError::Missing(owned()),
        _ => FileError::Unreadable(owned(), error),
    };
    // Check the type first, because opening a FIFO would block until it has a writer.
    if !std::fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err(FileError::NotAFile(owned()));
    }
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    // Reading one byte past the limit detects an oversized file without reading all of it.
    file.take(PeersFile::BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > PeersFile::BYTES_MAX {
        return Err(FileError::TooLong(owned()));
    }
    // Decode lossily, so that a comment in a legacy code page does no harm. An address with such characters
    // is reported as invalid.
    Ok(saved_text(&bytes).map_or_else(|_| String::from_utf8_lossy(&bytes).into_owned(), Cow::into_owned))
}

impl ParsedFile {
    /// Returns the valid addresses and the ignored entries as lines for the journal.
    fn lines(&self) -> Vec<String> {
        let peers = self.peers.addresses().map(ToString::to_string);
        peers.chain(self.invalid.iter().map(|invalid| format!("ignored: {invalid}"))).collect()
    }
}

impl Discover for PeersFile {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let parsed = self.read().await;
        context.tried(|| Attempt {
            kind: "file",
            name: self.file.path().display().to_string(),
            outcome: parsed.as_ref().map(ParsedFile::lines).map_err(ToString::to_string),
        });
        parsed?.peers.find(context).await
    }

    async fn changed(&self, _: &DiscoverContext) {
        self.file.changed(POLL_INTERVAL).await;
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}

/// Builds a file strategy from a strategy address.
pub(crate) fn from_address(address: &mut StrategyAddress) -> Result<DynDiscover, StrategyError> {
    let path = match (address.hosts(), address.path()) {
        ([], Some(path)) if path.len() > 1 => path.to_owned(),
        _ => {
            return Err(address.invalid(
                "file discovery takes a path and no host, as in \
                 phalanx:///etc/phalanx/peers;discover=file",
            ));
        }
    };
    let refresh = address.take_refresh()?;
    Ok(DynDiscover::new(PeersFile::new(path).refresh(refresh)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn comments_and_separators_are_parsed() {
        let file = PeersFile::new("peers");
        let text = "# ours\n10.0.0.1, a:5 # the first two\r\n\n[::1]:9;transport=quic\n#10.0.0.9\n";
        let peers = file.parse(text).unwrap().peers;
        let addresses: Vec<_> = peers.addresses().map(ToString::to_string).collect();
        assert_eq!(addresses, ["phalanx://10.0.0.1", "phalanx://a:5", "phalanx://[::1]:9;transport=quic"]);
        assert!(Arc::ptr_eq(&peers, &file.parse(text).unwrap().peers));
        assert_eq!(file.parse("# nobody yet").unwrap().peers.addresses().len(), 0);
    }

    #[test]
    fn invalid_entry_does_not_affect_others() {
        let file = PeersFile::new("peers");
        let parsed =
            file.parse("\u{feff}10.0.0.1\n10.0.0, 10.0.0.2 # b\u{fffd}ro\n<<<< HEAD\nhttp://a\n").unwrap();
        let lines = parsed.lines();
        assert_eq!(lines[..3], ["phalanx://10.0.0.1", "phalanx://10.0.0.2", "phalanx://head"]);
        assert_eq!(
            parsed.invalid.iter().map(|invalid| invalid.number).collect::<Vec<_>>(),
            [2, 3, 4],
            "{lines:?}"
        );
        assert!(lines[3].starts_with("ignored: line 2, \"10.0.0\": "), "{lines:?}");
        let error = file.parse("# ours\n10.0.0\n").map(|_| ()).unwrap_err().to_string();
        assert!(error.starts_with("peers contains no valid address: line 2, \"10.0.0\""), "{error}");
    }

    #[test]
    fn common_encodings_and_line_endings_are_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("peers");
        let text = "# ours\r\n10.0.0.1:7000\r\n10.0.0.2:7000\r\n";
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let bom: &[u8] = b"\xef\xbb\xbf";
        for bytes in [[bom, text.as_bytes()].concat(), wide, text.replace("\r\n", "\r").into_bytes()] {
            std::fs::write(&path, &bytes).unwrap();
            let peers = PeersFile::new(&path).parse(&read(&path).unwrap()).unwrap().peers;
            assert_eq!(peers.addresses().len(), 2, "{}", bytes.escape_ascii());
        }
        std::fs::write(&path, b"# Z\xfcrich\n10.0.0.1:7000\nZ\xfcrich\n").unwrap();
        let parsed = PeersFile::new(&path).parse(&read(&path).unwrap()).unwrap();
        assert_eq!((parsed.peers.addresses().len(), parsed.invalid.len()), (1, 1), "{:?}", parsed.lines());
    }

    #[test]
    fn strategy_address_must_be_a_path() {
        for text in [
            "phalanx://;discover=file",
            "phalanx:///;discover=file",
            "phalanx://etc/peers;discover=file",
            "phalanx:///p;discover=file;x=y",
        ] {
            assert!(text.parse::<StrategyAddress>().unwrap().strategy().is_err(), "{text}");
        }
        let address: StrategyAddress = "phalanx:///etc/peers;discover=file;refresh=2m".parse().unwrap();
        assert_eq!(Discover::refresh(&address.strategy().unwrap()).to_string(), "120s");
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in "\\PC{0,60}|([a-z0-9.:]{0,9}[,# \n]){0,9}") {
            let _ = PeersFile::new("peers").parse(&text);
        }
    }
}
