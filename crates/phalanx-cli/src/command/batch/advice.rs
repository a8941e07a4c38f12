//! The command lines that continue a batch. Each works as it is printed, and delivers the results where the user wanted them.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::views::quote;
use crate::target::Target;

/// Where the results of a batch go.
#[derive(Clone, Copy)]
pub(super) enum Delivery<'a> {
    /// The results stay in the cluster.
    Stored,
    /// This command downloads the files to a directory.
    Download(&'a Path),
    /// The workers save the files.
    Published,
}

pub(super) struct Advice<'a> {
    /// The name of the batch or pipeline that the command follows.
    name: &'a str,
    delivery: Delivery<'a>,
    /// The flags that select the cluster, each after a space.
    target_flags: String,
}

impl<'a> Advice<'a> {
    pub(super) fn new(target: &Target, name: &'a str, delivery: Delivery<'a>) -> Self {
        let flags =
            target.flags().into_iter().map(|(flag, value)| format!(" {flag} {}", quote(value.as_bytes())));
        Self { name, delivery, target_flags: flags.collect() }
    }

    /// Returns `phalanx batch` with these arguments.
    pub(super) fn command(&self, arguments: &str) -> String {
        format!("phalanx batch {arguments}{}", self.target_flags)
    }

    /// Returns the command that waits for the batch, and receives its results.
    pub(super) fn follow(&self) -> String {
        let name = self.name;
        self.command(&match self.delivery {
            Delivery::Stored => format!("logs {name} --follow"),
            Delivery::Download(out) => {
                // The directory must not look like a flag.
                let prefix = if out.as_os_str().as_bytes().starts_with(b"-") { "./" } else { "" };
                format!("get {name} {prefix}{} --follow", quote(out.as_os_str().as_bytes()))
            }
            Delivery::Published => format!("wait {name}"),
        })
    }

    /// Returns the command line that runs `batch retry` with these arguments, and ends once all files are saved.
    pub(super) fn retry(&self, arguments: &str) -> String {
        let retry = self.command(&format!("retry {arguments}"));
        match self.delivery {
            Delivery::Stored => retry,
            Delivery::Download(_) | Delivery::Published => format!("{retry} && {}", self.follow()),
        }
    }

    /// Returns how to wait for a batch that has not finished.
    pub(super) fn wait(&self) -> String {
        match self.delivery {
            Delivery::Download(_) => self.follow(),
            Delivery::Stored | Delivery::Published => self.command(&format!("wait {}", self.name)),
        }
    }
}
