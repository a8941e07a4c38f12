//! A program starts with a clean signal state and only the standard file descriptors, however the worker was
//! started.

use phalanx_drivers::process::{Exit, run};
use tests::{first, soon};

use super::apart::Apart;
use super::stage::{Stage, shell};

/// A script that runs its arguments with signals ignored and blocked, like `nohup`, and with a leaked file
/// descriptor.
const CARELESS: &str =
    "exec 9</dev/null; exec env --ignore-signal=HUP,INT,QUIT,PIPE --block-signal=TERM,USR1 -- \"$0\" \"$@\"";

/// The mask of signals 32 and 33, which the C library reserves and a program cannot reset.
const OF_C_LIBRARY: u64 = 0b11 << 31;

#[tokio::test(flavor = "multi_thread")]
async fn programs_inherit_neither_signals_nor_files_of_the_workers_parent() {
    let folder = tempfile::tempdir().unwrap();
    let stage = Stage::start("inherited-c", folder.path().to_owned(), []).await;
    let _worker = Apart::start_by(CARELESS, &stage, "inherited-w", folder.path(), "keep", None);
    let handle = stage.worker("inherited-w");
    // The shell opens no files, so any extra descriptor was inherited. Descriptor 3 is the directory that
    // `ls` reads.
    let script = "exec sh -c 'grep -E \"Sig(Blk|Ign)\" /proc/self/status; ls /proc/self/fd'";
    for program in [shell(script), shell(script).keep()] {
        let program = first("the program starts", async || run(&handle, program.clone()).await.ok()).await;
        let finished = soon("the program ends", program.finished()).await.unwrap();
        assert_eq!(finished.exit, Exit::Code(0), "{finished:?}");
        for line in &finished.last_lines[..2] {
            let signals = u64::from_str_radix(line.split('\t').next_back().unwrap(), 16).unwrap();
            assert_eq!(signals & !OF_C_LIBRARY, 0, "{finished:?}");
        }
        assert_eq!(finished.last_lines[2..], ["0", "1", "2", "3"], "{finished:?}");
    }
    stage.cluster.shutdown().await;
}
