//! Buffers a container's most recent output for callers that poll it during the run and shortly after.
//!
//! Events go to control nodes only, so operators poll this buffer. An attached caller receives all output:
//! the container blocks until it is read, like a program writing to a full pipe. Other callers read what is
//! still buffered, and dropped output is reported as a gap.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::class::{CHUNK_BYTES_MAX, Chunk, Gap, OutputState, PAGE_BYTES_MAX, Page, Stream};
use super::run::BACKLOG_BYTES_MAX;

/// How long a container waits for its attached caller to poll for output again. This is longer than one poll
/// takes, so a caller that is still connected always polls in time.
pub(super) const READER_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest time that one output request waits for new output.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(20);

/// The bytes that each piece of output is charged in addition to its content. They count towards the size
/// limits of the backlog and of a page.
const PIECE_OVERHEAD_BYTES: usize = 64;

/// Contiguous output of one stream.
#[derive(Debug)]
struct Piece {
    offset: u64,
    stream: Stream,
    bytes: BytesMut,
}

impl Piece {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    fn cost(&self) -> usize {
        self.bytes.len() + PIECE_OVERHEAD_BYTES
    }
}

#[derive(Debug)]
struct State {
    pieces: VecDeque<Piece>,
    cost: usize,
    end: u64,
    /// The offset that the furthest reader has reached.
    read: u64,
    polled_at: Instant,
    /// Whether unread output is retained rather than dropped. If so, the container blocks while the backlog
    /// is full.
    retains_unread: bool,
    has_started: bool,
    final_state: Option<OutputState>,
}

impl State {
    fn push(&mut self, stream: Stream, bytes: &[u8]) {
        match self.pieces.back_mut() {
            // Append to the last piece so that tiny writes do not each incur the per-piece overhead.
            Some(last)
                if last.stream == stream
                    && last.end() == self.end
                    && last.bytes.len() + bytes.len() <= CHUNK_BYTES_MAX =>
            {
                last.bytes.extend_from_slice(bytes);
                self.cost += bytes.len();
            }
            _ => {
                let piece = Piece { offset: self.end, stream, bytes: BytesMut::from(bytes) };
                self.cost += piece.cost();
                self.pieces.push_back(piece);
            }
        }
        self.end += bytes.len() as u64;
        self.evict_oldest();
    }

    /// Drops the oldest pieces until the backlog fits its size limit. Unread pieces are kept while a caller
    /// is attached.
    fn evict_oldest(&mut self) {
        while self.cost > BACKLOG_BYTES_MAX
            && let Some(oldest) =
                self.pieces.pop_front_if(|oldest| !self.retains_unread || oldest.end() <= self.read)
        {
            self.cost -= oldest.cost();
        }
    }

    /// Returns whether the container must wait for the attached reader.
    fn is_full(&self) -> bool {
        self.retains_unread && self.cost > BACKLOG_BYTES_MAX
    }

    fn page(&self, from: u64) -> Page {
        let first =
            self.pieces.iter().find(|piece| piece.end() > from).map_or(self.end, |piece| piece.offset);
        let gap = (from < first).then_some(Gap { from, to: first });
        let mut page = Page { gap, chunks: Vec::new(), next: from.max(first), state: OutputState::GoesOn };
        let (mut cost, begin) = (0, page.next);
        for piece in self.pieces.iter().skip_while(|piece| piece.end() <= begin) {
            cost += piece.cost();
            // Stop at a full page or at a gap. A gap is reported at the start of the next page.
            if cost > PAGE_BYTES_MAX || piece.offset > page.next {
                return page;
            }
            let already_read = usize::try_from(page.next - piece.offset).unwrap_or(usize::MAX);
            let bytes = Bytes::copy_from_slice(piece.bytes.get(already_read..).unwrap_or_default());
            let (offset, stream) = (page.next, piece.stream);
            page.next += bytes.len() as u64;
            page.chunks.push(Chunk { offset, stream, bytes });
        }
        if page.next < self.end {
            return page;
        }
        page.state = self.final_state.unwrap_or(match self.has_started {
            true => OutputState::GoesOn,
            false => OutputState::Begins,
        });
        page
    }
}

/// A bounded buffer of one container's most recent output.
#[derive(Debug)]
pub(super) struct Backlog(watch::Sender<State>);

/// Returns the current time on the runtime's clock.
fn now() -> Instant {
    sleep(Duration::ZERO).deadline()
}

impl Backlog {
    /// Creates an empty buffer for a container's output. If `retains_unread` is set, unread output is kept as
    /// long as the reader keeps polling.
    pub(super) fn new(retains_unread: bool) -> Self {
        Self(watch::Sender::new(State {
            pieces: VecDeque::new(),
            cost: 0,
            end: 0,
            read: 0,
            polled_at: now(),
            retains_unread,
            has_started: false,
            final_state: None,
        }))
    }

    /// Records that the container has started.
    pub(super) fn mark_started(&self) {
        self.0.send_modify(|state| state.has_started = true);
    }

    /// Appends output of one stream.
    pub(super) fn push(&self, stream: Stream, bytes: &[u8]) {
        self.0.send_modify(|state| state.push(stream, bytes));
    }

    /// Advances the output offset past `bytes` bytes of output that were lost.
    pub(super) fn skip(&self, bytes: u64) {
        self.0.send_modify(|state| state.end += bytes);
    }

    /// Waits until more output may be added. Returns immediately unless an attached reader has fallen behind.
    /// Cancellation safe.
    pub(super) async fn wait_for_capacity(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let polled_at = {
                let state = changes.borrow_and_update();
                if !state.is_full() {
                    return;
                }
                state.polled_at
            };
            if timeout_at(polled_at + READER_TIMEOUT, changes.changed()).await.is_err() {
                self.0.send_modify(|state| {
                    state.retains_unread = false;
                    state.evict_oldest();
                });
            }
        }
    }

    /// Marks the end of the output. Only the first call has an effect.
    pub(super) fn close(&self, final_state: OutputState) {
        self.0.send_modify(|state| {
            state.final_state.get_or_insert(final_state);
        });
    }

    /// Returns the output from offset `from`. If there is none yet, waits up to `wait` for output or for the
    /// container to start or end. Cancellation safe.
    pub(super) async fn page(&self, from: u64, wait: Duration) -> Page {
        self.0.send_modify(|state| {
            state.polled_at = now();
            state.read = state.read.max(from.min(state.end));
            state.evict_oldest();
        });
        let mut changes = self.0.subscribe();
        let had_started = changes.borrow().has_started;
        let has_more = |state: &State| {
            state.end > from || state.final_state.is_some() || state.has_started != had_started
        };
        // On timeout, return an empty page.
        let _ = timeout(wait.min(WAIT_MAX), changes.wait_for(has_more)).await;
        self.0.borrow().page(from)
    }

    /// Returns the size of the buffered output in bytes, including overhead.
    pub(super) fn cost(&self) -> usize {
        self.0.borrow().cost
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reads the next page without waiting and advances `from`.
    async fn read(backlog: &Backlog, from: &mut u64) -> (Vec<u8>, Option<Gap>) {
        let page = backlog.page(*from, Duration::ZERO).await;
        let mut at = page.gap.map_or(*from, |gap| gap.to);
        for chunk in &page.chunks {
            assert_eq!(chunk.offset, at);
            at += chunk.bytes.len() as u64;
        }
        assert_eq!(page.next, at);
        *from = page.next;
        (page.chunks.iter().flat_map(|chunk| chunk.bytes.to_vec()).collect(), page.gap)
    }

    proptest! {
        // Run few cases, because each one writes megabytes.
        #![proptest_config(ProptestConfig::with_cases(24))]
        /// For any interleaving of writes and reads, each byte is either read once and in order, or reported
        /// as lost. An attached reader loses no bytes, and the backlog stays within its size limit.
        #[test]
        fn each_byte_is_read_or_in_a_gap(
            steps in prop::collection::vec((any::<bool>(), 1..CHUNK_BYTES_MAX, 0..8_u8), 1..150),
            retains_unread in any::<bool>(),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(async {
                let backlog = Backlog::new(retains_unread);
                backlog.mark_started();
                let (mut written, mut from) = (0_u64, 0);
                for (is_stderr, length, then) in steps {
                    let stream = if is_stderr { Stream::Stderr } else { Stream::Stdout };
                    while backlog.0.borrow().is_full() {
                        assert_eq!(read(&backlog, &mut from).await.1, None);
                    }
                    let bytes: Vec<u8> = (written..written + length as u64).map(|at| at as u8).collect();
                    backlog.push(stream, &bytes);
                    written += length as u64;
                    assert!(backlog.cost() <= BACKLOG_BYTES_MAX + CHUNK_BYTES_MAX + PIECE_OVERHEAD_BYTES);
                    if then == 0 {
                        let before = from;
                        let (bytes, gap) = read(&backlog, &mut from).await;
                        assert!(gap.is_none() || !retains_unread);
                        let begin = gap.map_or(before, |gap| gap.to);
                        assert!((begin..from).map(|at| at as u8).eq(bytes));
                    }
                }
                backlog.close(OutputState::Ended(7));
                while backlog.page(from, Duration::ZERO).await.state == OutputState::GoesOn {
                    read(&backlog, &mut from).await;
                }
                read(&backlog, &mut from).await;
                assert_eq!(from, written);
            });
        }
    }

    #[tokio::test]
    async fn skipped_output_is_reported_as_gap() {
        let backlog = Backlog::new(false);
        backlog.push(Stream::Stdout, b"one");
        backlog.skip(4);
        backlog.push(Stream::Stdout, b"two");
        backlog.skip(2);
        backlog.close(OutputState::Ended(0));
        let (mut from, mut seen) = (0, Vec::new());
        loop {
            let page = backlog.page(from, Duration::ZERO).await;
            seen.extend(page.gap.map(|gap| format!("{}..{}", gap.from, gap.to)));
            seen.extend(page.chunks.iter().map(|chunk| String::from_utf8_lossy(&chunk.bytes).into_owned()));
            from = page.next;
            if page.state != OutputState::GoesOn {
                break;
            }
        }
        assert_eq!((seen.join(" ").as_str(), from), ("one 3..7 two 10..12", 12));
    }

    #[tokio::test(start_paused = true)]
    async fn attached_reader_times_out() {
        let backlog = Backlog::new(true);
        while !backlog.0.borrow().is_full() {
            backlog.push(Stream::Stdout, &[0; CHUNK_BYTES_MAX]);
        }
        let began = Instant::now();
        backlog.wait_for_capacity().await;
        assert_eq!(began.elapsed(), READER_TIMEOUT);
        backlog.wait_for_capacity().await;
        let page = backlog.page(0, Duration::ZERO).await;
        assert_eq!(page.gap.unwrap().from, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn page_request_waits_for_start_output_and_end() {
        let backlog = Backlog::new(false);
        let (page, ()) = tokio::join!(backlog.page(0, WAIT_MAX), async {
            sleep(Duration::from_secs(1)).await;
            backlog.mark_started();
        });
        assert_eq!((page.next, page.state), (0, OutputState::GoesOn));
        let (page, ()) = tokio::join!(backlog.page(0, WAIT_MAX), async {
            sleep(Duration::from_secs(1)).await;
            backlog.push(Stream::Stderr, b"late");
        });
        assert_eq!((page.next, page.state), (4, OutputState::GoesOn));
        let (page, ()) = tokio::join!(backlog.page(4, WAIT_MAX), async {
            sleep(Duration::from_secs(1)).await;
            backlog.close(OutputState::Over);
            backlog.close(OutputState::Ended(0));
        });
        assert_eq!((page.chunks.len(), page.state), (0, OutputState::Over));
        let began = Instant::now();
        let beyond = Backlog::new(false).page(9, Duration::from_secs(60)).await;
        assert_eq!((began.elapsed(), beyond.next, beyond.state), (WAIT_MAX, 9, OutputState::Begins));
    }
}
