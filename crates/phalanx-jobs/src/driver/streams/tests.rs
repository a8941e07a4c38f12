//! Tests that frames go to the right stream when a lane is closed and reopened.

use std::sync::Mutex;

use futures_util::FutureExt;
use phalanx_base::{Boot, Generation, NodeId, Role};
use tokio::sync::Notify;

use super::*;

const LINK: LinkNumber = LinkNumber(1);

/// The kinds of the written frames, each with the number of its stream.
type Written = Arc<Mutex<Vec<(usize, u8)>>>;

/// A test link that holds back two things until the test releases them: the writes to its first stream, and
/// the opening of its second stream.
struct Slow {
    peer: Boot,
    opened: Mutex<usize>,
    written: Written,
    first_may_write: Arc<Notify>,
    first_ends: Arc<Notify>,
    second_may_open: Arc<Notify>,
}

struct Sink {
    stream: usize,
    written: Written,
    may_write: Option<Arc<Notify>>,
}

impl FrameSink for Sink {
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        async move {
            if let Some(may_write) = &self.may_write {
                may_write.notified().await;
            }
            let frames = frames.iter().map(|frame| (self.stream, frame.kind));
            self.written.lock().unwrap().extend(frames);
            Ok(())
        }
        .boxed()
    }

    fn finish(&mut self) {}
}

/// A source that yields no frames and ends when notified.
struct Source(Option<Arc<Notify>>);

impl FrameSource for Source {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        async move {
            match &self.0 {
                Some(ends) => ends.notified().await,
                None => std::future::pending().await,
            }
            Ok(None)
        }
        .boxed()
    }
}

impl Carrier for Slow {
    fn id(&self) -> LinkNumber {
        LINK
    }

    fn peer(&self) -> &Boot {
        &self.peer
    }

    fn role(&self) -> Role {
        Role::Worker
    }

    fn open(&self, _: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        let mut opened = self.opened.lock().unwrap();
        *opened += 1;
        let stream = *opened;
        let is_first = *opened == 1;
        let may_write = is_first.then(|| self.first_may_write.clone());
        let sink = Box::new(Sink { stream, written: self.written.clone(), may_write });
        let source = Box::new(Source(is_first.then(|| self.first_ends.clone())));
        let second_may_open = self.second_may_open.clone();
        async move {
            if !is_first {
                second_may_open.notified().await;
            }
            Ok(Stream { sink, source })
        }
        .boxed()
    }

    fn close(&self, _: &str) {}
}

/// Polls the streams until no more progress is possible.
async fn settle(streams: &mut Streams) {
    for _ in 0..10 {
        assert!(streams.next().now_or_never().is_none(), "no stream event is expected");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn reopened_lane_sends_opening_on_its_new_stream() {
    let written = Written::default();
    let [first_may_write, first_ends, second_may_open] = std::array::from_fn(|_| Arc::new(Notify::new()));
    let carrier = Slow {
        peer: Boot { node: NodeId::new("w").unwrap(), generation: Generation::from_u64(1) },
        opened: Mutex::default(),
        written: written.clone(),
        first_may_write: first_may_write.clone(),
        first_ends: first_ends.clone(),
        second_may_open: second_may_open.clone(),
    };
    let frame = |kind| Frame { kind, body: bytes::Bytes::new() };
    let mut streams = Streams::new(Some(Opening::Session));
    streams.add_link(Arc::new(carrier));
    assert!(streams.push(LINK, Lane::Control, frame(7)));
    settle(&mut streams).await;
    // The peer ends the stream during a write, and the lane is then reopened. Each frame must go to the
    // stream that it was queued for.
    first_ends.notify_one();
    settle(&mut streams).await;
    assert!(streams.push(LINK, Lane::Control, frame(8)));
    first_may_write.notify_one();
    settle(&mut streams).await;
    second_may_open.notify_one();
    settle(&mut streams).await;
    let opening = Opening::Session.to_frame().kind;
    let mut expected = vec![(1, opening), (1, 7), (2, opening), (2, 8)];
    let mut found = written.lock().unwrap().clone();
    expected.sort_unstable();
    found.sort_unstable();
    assert_eq!(found, expected);
}
