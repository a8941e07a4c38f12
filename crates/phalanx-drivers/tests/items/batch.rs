//! A batch whose chunks are in memory, and whose items go straight to a launcher.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{
    BatchId, Cause, ChunkHash, ChunkStore, Command, Content, ContentError, END_BYTES_MAX, Inheritance, Item,
    ItemEnd, ItemRun, Launcher, NamedFile, Piece, Transform, TreeEntry, Uploads, WarningKind, Word,
    write_tree,
};

pub(crate) const ID: BatchId = BatchId(0xba7c);

#[derive(Default)]
pub(crate) struct Chunks {
    chunks: Mutex<BTreeMap<ChunkHash, Bytes>>,
    pub(crate) reads: AtomicUsize,
}

impl ChunkStore for Chunks {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.chunks.lock().unwrap().insert(blake3::hash(&chunk).into(), chunk);
        Box::pin(async { Ok(()) })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            self.chunks.lock().unwrap().get(&hash).cloned().ok_or(ContentError("no chunk".into()))
        })
    }
}

pub(crate) fn word(text: &str) -> Word {
    Word(vec![match text {
        "{}" => Piece::Value(0, Transform::Whole),
        "{in}" => Piece::In,
        "{inputs}" => Piece::Inputs,
        "{out}" => Piece::Out(Transform::Whole),
        text => Piece::Text(Bytes::copy_from_slice(text.as_bytes())),
    }])
}

pub(crate) fn command(words: &[&str]) -> Command {
    Command { words: words.iter().copied().map(word).collect(), ..Command::default() }
}

/// Returns a command that runs each item as a shell script, with `{in}` as `$1` and `{out}` as `$2`.
pub(crate) fn scripts() -> Command {
    command(&["sh", "-c", "{}", "sh", "{in}", "{out}"])
}

pub(crate) fn failure(end: &ItemEnd) -> (Cause, &str) {
    end.failure.as_ref().map(|failure| (failure.cause, failure.message.as_str())).expect("the item fails")
}

/// Returns the warning of an item that must have succeeded.
pub(crate) fn warning(end: &ItemEnd) -> Option<WarningKind> {
    assert_eq!(end.failure, None);
    end.warning().map(|warning| warning.kind)
}

pub(crate) struct Batch {
    pub(crate) launcher: Arc<dyn Launcher>,
    pub(crate) command: Command,
    pub(crate) chunks: Arc<Chunks>,
}

impl Batch {
    pub(crate) fn template(&self) -> Bytes {
        postcard::to_vec(&self.command).unwrap().into()
    }

    pub(crate) async fn upload(&mut self, path: &'static str, bytes: &[u8]) {
        let content = Content::write(&*self.chunks, bytes).await.unwrap();
        self.command.uploads.push(NamedFile { path: path.into(), is_executable: true, content });
    }

    /// Stores the upload `src` and the shared directory `data`, in six chunks.
    pub(crate) async fn sample_trees(&self) -> Uploads {
        let store = &*self.chunks;
        let file = async |path: &'static str, byte, len, age| {
            let content = Content::write(store, &vec![byte; len]).await.unwrap();
            TreeEntry::File(NamedFile { path: path.into(), is_executable: false, content }, age)
        };
        let tree = [
            TreeEntry::Shared("data".into()),
            file("src/inline", b'i', 1_000, 0).await,
            file("src/large", b'l', 300_000, 0).await,
            TreeEntry::Link { path: "src/link".into(), target: "small".into() },
            file("src/small", b's', 2_000, 1).await,
        ];
        let shared = [file("data/model", b'm', 2_000, 0).await, file("data/same", b'm', 2_000, 1).await];
        let shared = Some(write_tree(&shared, store).await.unwrap());
        Uploads { tree: write_tree(&tree, store).await.unwrap(), shared, ..Uploads::default() }
    }

    pub(crate) fn item(&self, value: impl AsRef<[u8]>) -> ItemRun {
        ItemRun {
            secrets: Default::default(),
            batch: ID,
            owner: String::new(),
            template: self.template(),
            index: 6,
            item: Item::new(vec![Bytes::copy_from_slice(value.as_ref())], None),
            inputs: None,
            uploads: None,
            attempt: 2,
            timeout: None,
            needs: Arc::default(),
            devices: Vec::new(),
            layout: Default::default(),
            caches_outputs: true,
            inheritance: Inheritance::ALL,
            limits_threads: false,
            is_followed: false,
            on_exit: None,
            files: None,
            reactor: tokio::runtime::Handle::current(),
            stop: Default::default(),
            events: Default::default(),
            tick: None,
            probe: Default::default(),
            store: self.chunks.clone(),
        }
    }

    pub(crate) async fn file_item(&self, path: &str, bytes: &[u8]) -> ItemRun {
        let mut run = self.item(path);
        run.item.file = Some(Content::write(&*self.chunks, bytes).await.unwrap());
        run
    }

    /// Returns an item of a step whose `{inputs}` are these paths, each with its own path as its content.
    pub(crate) async fn step_item(&self, script: &str, paths: &[&'static str]) -> ItemRun {
        let mut list = Vec::new();
        for path in paths {
            let content = Content::Inline(Bytes::from(*path));
            let file = NamedFile { path: Bytes::from(*path), is_executable: false, content };
            let entry = postcard::to_vec(&file).unwrap();
            list.extend((entry.len() as u32).to_le_bytes().into_iter().chain(entry));
        }
        ItemRun { inputs: Some(Content::write(&*self.chunks, &list).await.unwrap()), ..self.item(script) }
    }

    pub(crate) async fn attempt(&self, run: ItemRun) -> ItemEnd {
        let end =
            tokio::time::timeout(Duration::from_secs(60), self.launcher.clone().run(run)).await.unwrap();
        assert!(postcard::to_vec(&end).unwrap().len() <= END_BYTES_MAX);
        end
    }

    pub(crate) async fn run(&self, value: impl AsRef<[u8]>) -> ItemEnd {
        self.attempt(self.item(value)).await
    }

    /// Runs an item that must succeed, and returns its output.
    pub(crate) async fn output(&self, value: impl AsRef<[u8]>) -> String {
        let end = self.run(value).await;
        assert_eq!(end.failure, None);
        self.text(&end.output).await
    }

    pub(crate) async fn text(&self, content: &Content) -> String {
        String::from_utf8_lossy(&content.read(&*self.chunks).await.unwrap()).into_owned()
    }

    /// Returns the files of a successful item as `PATH=CONTENT`.
    pub(crate) async fn files(&self, end: &ItemEnd) -> Vec<String> {
        assert_eq!(end.failure, None);
        let mut files = Vec::new();
        for (file, _) in end.read_files(&*self.chunks).try_collect::<Vec<_>>().await.unwrap() {
            files.push(format!("{}={}", file.path.escape_ascii(), self.text(&file.content).await));
        }
        files
    }
}
