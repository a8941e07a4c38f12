//! The protocol between a worker and a program's supervisor, carried over the supervisor's standard input and
//! output.
//!
//! The two are usually the same build, but the supervisor of a kept program outlives an upgrade of the
//! worker. New fields are therefore added only at the end of a message. An older reader ignores the extra
//! bytes, and [`decode`] fills in the fields that an older writer left out. A new variant is sent only to a
//! peer that is known to understand it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::PathBuf;

use bytes::{Buf, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::isolation::Sandbox;
use super::isolation::limiter::SampledLimits;
use crate::output::Mask;
use crate::process::class::{Chunk, Exit, TerminalSize};

/// The maximum frame size: the largest set of arguments, plus headroom.
pub(super) const FRAME_BYTES_MAX: usize = 1 << 20;

const LENGTH_BYTES: usize = 4;

/// The number of zero bytes appended when decoding a message from an older version. They stand in for the
/// newer trailing fields, which then decode as `None`, `false` or empty.
const ADDED_BYTES_MAX: usize = 4;

/// A request from the worker to a supervisor. The end of the request stream means that the worker's process
/// has exited.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Run this program. Sent exactly once, as the first request.
    Start(Box<StartSpec>),
    /// Write this to the program's standard input. Answered by [`Report::StdinTaken`] or
    /// [`Report::StdinLost`].
    Write(Bytes),
    /// Close the program's standard input.
    CloseStdin,
    /// Send this signal to the program's process group.
    Signal(i32),
    /// Kill the program and its descendants.
    Kill,
    /// Stop letting the program outlive the worker's process. The program is then killed when that process
    /// exits.
    StopKeeping,
    /// Resize the program's terminal.
    Resize(TerminalSize),
    /// Get the program's environment variables. Answered by [`Report::Environment`].
    GetEnvironment,
    /// Update the given values of [`Deadlines`]. Sent only to a supervisor that [enforces
    /// deadlines](SupervisorStatus::enforces_deadlines).
    Update { lease: Option<Lease>, grace_ms: Option<u64> },
    /// The worker is stopping the program, so no deadline should send another SIGTERM. Sent only to a
    /// supervisor that enforces deadlines.
    Stopping,
}

/// A supervisor's instructions: the program to run and how to supervise it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StartSpec {
    pub(super) launch: Launch,
    /// The task's directory, where the log and the exit status are written.
    pub(super) directory: PathBuf,
    /// The size limit of the log. With 0, neither the log nor the exit status is written.
    pub(super) log_bytes_max: u64,
    /// The number of bytes of the program's output that the supervisor reads every 50 ms.
    pub(super) output_bytes_per_step: u64,
    pub(super) stdin_open: bool,
    pub(super) terminal: Option<TerminalSize>,
    /// Whether the program's output is also written to the supervisor's standard error. The program can then
    /// write only as fast as that stream is read.
    pub(super) is_attached: bool,
    /// Whether output is sent to the worker in addition to being logged.
    pub(super) emits_output: bool,
    /// Whether the program outlives the worker's process. If so, the program's supervisor waits for the next
    /// worker process to connect.
    pub(super) keeps: bool,
    /// The cgroups to remove when the program exits.
    pub(super) cgroups: Vec<PathBuf>,
    pub(super) deadlines: Deadlines,
    /// The supplementary groups that go with [`Launch::user`].
    pub(super) user_groups: Vec<u32>,
    /// The secrets to hide in [`Ended::last_lines`].
    pub(super) mask: Mask,
    pub(super) sandbox: Option<Sandbox>,
    pub(super) sampled_limits: Option<SampledLimits>,
}

/// The deadlines at which a supervisor stops its program without a request from the worker.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Deadlines {
    pub(super) lease: Option<Lease>,
    /// How long the program may run.
    pub(super) timeout_ms: Option<u64>,
    /// The time between SIGTERM and SIGKILL after the timeout.
    pub(super) grace_ms: Option<u64>,
}

/// A task's [lease](phalanx_jobs::internal::Lease).
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Lease {
    /// When the lease expires, on `CLOCK_BOOTTIME`.
    pub(super) expires_ms: u64,
    pub(super) is_granted: bool,
}

/// The deadline that made a supervisor stop its program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Expiry {
    Lease,
    Timeout { timeout_ms: u64 },
}

/// The launcher's instructions for starting the program.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) program: PathBuf,
    /// The program as the caller spelled it, used as `argv[0]`.
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) working_directory: PathBuf,
    /// The directories in which programs may run. The resolved working directory must be under one of them.
    pub(super) roots: Vec<PathBuf>,
    /// The `cgroup.procs` files through which the launcher joins the task's cgroups.
    pub(super) cgroup_joins: Vec<PathBuf>,
    pub(super) resources: Resources,
    pub(super) user: Option<(u32, u32)>,
    /// Whether standard output is a terminal that should become the program's controlling terminal.
    pub(super) has_terminal: bool,
    /// The file to which the launcher writes its error if it cannot exec the program.
    pub(super) error_file: PathBuf,
}

/// The rlimits applied to each process of a program.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Resources {
    pub(super) memory_bytes: Option<u64>,
    pub(super) processes: Option<u64>,
    pub(super) cpu_seconds: Option<u64>,
    pub(super) open_files: Option<u64>,
}

/// A message from a supervisor to the worker.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The program's process has started.
    Started { pid: i32, enforces_deadlines: bool },
    /// The program wrote output. The chunk's offset is its position in the whole output, including any bytes
    /// that were not sent to the worker.
    Output(Chunk),
    /// The log has grown to this offset. Replaces [`Report::Output`] when output events are disabled.
    Logged { end: u64 },
    /// Part of the log could not be written to disk. Sent once.
    LogFailed(String),
    /// A queued write has been written to the program's standard input.
    StdinTaken,
    /// The program has closed its standard input.
    StdinLost,
    /// The program has exited. This is the final message.
    Ended(Ended),
    /// The program could not be started. This is the final message.
    Failed(String),
    /// The supervisor's status. This is its first message after a restarted worker reconnects to it.
    Status(SupervisorStatus),
    /// The environment variables that the program was started with, and its secrets.
    Environment(BTreeMap<String, String>, Mask),
    /// A deadline has passed, and the program is being stopped.
    Expired,
}

/// The state of a program that outlived its worker process. The program's supervisor reports it when a worker
/// reconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SupervisorStatus {
    pub(super) pid: i32,
    /// The log's end offset.
    pub(super) end: u64,
    /// The offset up to which output was sent to the previous worker process.
    pub(super) sent: u64,
    /// The number of queued stdin writes, or `None` if stdin is closed.
    pub(super) stdin_waiting: Option<u32>,
    /// Whether the supervisor enforces [`Deadlines`]. One older than 0.1.13 does not.
    pub(super) enforces_deadlines: bool,
}

/// A supervisor's report of a program's exit. Also written to the task's directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ended {
    pub(super) exit: Exit,
    pub(super) stdout_bytes: u64,
    pub(super) stderr_bytes: u64,
    pub(super) last_lines: Vec<String>,
    pub(super) out_of_memory: bool,
    /// The offset up to which the supervisor has sent the program's output to a worker process.
    pub(super) sent: u64,
    pub(super) expiry: Option<Expiry>,
}

impl Ended {
    /// Returns the log's end offset.
    pub(super) fn log_end(&self) -> u64 {
        self.stdout_bytes.saturating_add(self.stderr_bytes)
    }
}

/// Encodes a message as a length-prefixed frame.
pub(super) fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let body = postcard::to_vec(message).map_err(io::Error::other)?;
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= FRAME_BYTES_MAX);
    let length = length.ok_or_else(|| io::Error::other("the message exceeds the maximum frame size"))?;
    Ok([&length.to_le_bytes()[..], &body].concat())
}

/// Reads and decodes one frame. Returns `None` at the end of the stream.
pub(super) fn read<T: DeserializeOwned>(source: &mut impl Read) -> io::Result<Option<T>> {
    let mut length = [0; LENGTH_BYTES];
    match source.read_exact(&mut length) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let mut body = vec![0; frame_length(length)?];
    source.read_exact(&mut body)?;
    decode(&body).map(Some)
}

/// Removes and decodes the first frame in `buffer`, or returns `None` if it is incomplete.
pub(super) fn take<T: DeserializeOwned>(buffer: &mut BytesMut) -> io::Result<Option<T>> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = frame_length(*length)?;
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    let body = buffer.split_to(length);
    decode(&body).map(Some)
}

/// Decodes a message. Trailing fields that an older writer did not know become `None`, `false` or empty.
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    let padded = |_| postcard::from_bytes(&[body, &[0; ADDED_BYTES_MAX]].concat());
    postcard::from_bytes(body).or_else(padded).map_err(|_| io::Error::other("a message is malformed"))
}

fn frame_length(length: [u8; LENGTH_BYTES]) -> io::Result<usize> {
    usize::try_from(u32::from_le_bytes(length))
        .ok()
        .filter(|length| *length <= FRAME_BYTES_MAX)
        .ok_or_else(|| io::Error::other("the message exceeds the maximum frame size"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn messages_of_an_older_supervisor_are_understood() {
        assert!(matches!(decode(&[0, 14]), Ok(Report::Started { pid: 7, enforces_deadlines: false })));
        assert!(matches!(
            decode(&[8, 14, 3, 2, 0]),
            Ok(Report::Status(SupervisorStatus { pid: 7, enforces_deadlines: false, .. }))
        ));
        let ended: Ended = decode(&[0, 6, 1, 2, 0, 0, 3]).unwrap();
        assert_eq!((ended.exit, ended.sent, ended.expiry), (Exit::Code(3), 3, None));
        assert!(decode::<Ended>(&[]).is_err(), "an empty file is not an exit code of 0");
    }

    proptest! {
        /// Frames round-trip for any chunking of the bytes.
        #[test]
        fn frames_round_trip(lengths in prop::collection::vec(0..5_000_usize, 1..8), cut in 1..3_000_usize) {
            let bytes: Vec<u8> = lengths
                .iter()
                .flat_map(|length| encode(&Request::Write(vec![7; *length].into())).unwrap())
                .collect();
            let (mut buffer, mut taken) = (BytesMut::new(), Vec::new());
            for chunk in bytes.chunks(cut) {
                buffer.extend_from_slice(chunk);
                while let Some(request) = take::<Request>(&mut buffer).unwrap() {
                    let Request::Write(bytes) = request else { panic!("{request:?}") };
                    taken.push(bytes.len());
                }
            }
            prop_assert_eq!(&taken, &lengths);
            let mut source = bytes.as_slice();
            for length in lengths {
                let request = read::<Request>(&mut source).unwrap();
                prop_assert!(matches!(request, Some(Request::Write(bytes)) if bytes.len() == length));
            }
            prop_assert!(read::<Request>(&mut source).unwrap().is_none());
        }

        /// Decoding arbitrary bytes never panics.
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = take::<Report>(&mut BytesMut::from(bytes.as_slice()));
            let _ = read::<Request>(&mut bytes.as_slice());
        }
    }
}
