//! `phalanx job init`: writes a commented job file to start from.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};

use clap::Args;

use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::print;

const EXAMPLE: &str = include_str!("example.toml");

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx job init web.toml")]
pub(crate) struct Init {
    /// File to create, or - to write to standard output; an existing file is never overwritten
    #[arg(default_value = "job.toml")]
    file: LocalPath,
}

impl Init {
    pub(crate) fn run(self) -> Result<(), Failure> {
        if self.file.as_os_str() == "-" {
            return print(EXAMPLE);
        }
        let name = self.file.display();
        let mut file = File::create_new(&self.file).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Failure::failed(format!(
                "{name} already exists: give another name, as in `phalanx job init other.toml`"
            )),
            _ => Failure::failed(format!("cannot create {name}: {error}")),
        })?;
        if let Err(error) = file.write_all(EXAMPLE.as_bytes()) {
            // A partial file would block the next attempt.
            let _ = fs::remove_file(&self.file);
            return Err(Failure::failed(format!("cannot write {name}: {error}")));
        }
        errln!("wrote {name}; edit it, then run `phalanx job apply {name} --wait`");
        Ok(())
    }
}

#[cfg(all(test, feature = "process"))]
mod tests {
    use phalanx::LostPolicy;
    use phalanx_operator::api::jobs::parse_job_file;

    use super::*;

    #[test]
    fn example_is_valid_with_and_without_its_optional_settings() {
        let is_setting = |line: &&str| line.starts_with(|first: char| first.is_ascii_lowercase());
        let enabled = EXAMPLE.lines().map(|line| line.strip_prefix('#').filter(is_setting).unwrap_or(line));
        let specs = [EXAMPLE.to_owned(), enabled.collect::<Vec<_>>().join("\n")]
            .map(|text| parse_job_file("example", text.as_bytes()).unwrap());
        assert_ne!(specs[0], specs[1]);
        assert!(matches!(specs[0].on_lost, LostPolicy::Replace { .. }));
    }
}
