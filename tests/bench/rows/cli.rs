//! Compares `phalanx exec` with `ssh`, and `phalanx cp` with plain TCP.

use super::script::{self, Target};
use crate::arguments::Arguments;
use crate::report::{Bar, Row, Unit};

const EXEC: [Target; 2] = [
    ("exec_true/socket", "ssh", Unit::Milliseconds, Bar::RatioMax(2.0)),
    ("exec_true/login", "ssh", Unit::Milliseconds, Bar::Reported),
];

const CP: [Target; 4] = [
    ("cp_50mb/upload", "tcp", Unit::Milliseconds, Bar::RatioMax(1.1)),
    ("cp_50mb/download", "tcp", Unit::Milliseconds, Bar::Reported),
    ("cp_50mb/login_upload", "tcp", Unit::Milliseconds, Bar::Reported),
    ("cp_50mb/login_download", "tcp", Unit::Milliseconds, Bar::Reported),
];

pub(super) fn exec_true(arguments: &Arguments) -> Vec<Row> {
    script::rows(arguments, "cli_exec.py", &[], &EXEC)
}

pub(super) fn cp_50mb(arguments: &Arguments) -> Vec<Row> {
    script::rows(arguments, "cli_cp.py", &[], &CP)
}
