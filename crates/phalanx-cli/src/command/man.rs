//! `phalanx man`: generates manual pages from the command-line definition.

use std::path::Path;
use std::{fs, io};

use clap::{Args, Command};
use clap_mangen::Man;

use crate::exit::Failure;
use crate::local_path::LocalPath;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx man ~/.local/share/man/man1")]
pub(crate) struct Arguments {
    /// Directory for the pages; created if it does not exist
    directory: LocalPath,
}

impl Arguments {
    pub(crate) fn run(&self, definition: Command) -> Result<(), Failure> {
        let mut command = definition.disable_help_subcommand(true);
        // Gives each subcommand its full name, such as `phalanx-job-apply`.
        command.build();
        fs::create_dir_all(&self.directory).and_then(|()| write_pages(&command, &self.directory)).map_err(
            |error| Failure::failed(format!("cannot write pages to {}: {error}", self.directory.display())),
        )
    }
}

/// Writes one page for `command`, and one for each command below it.
fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    // Without the quotes, the empty date would shift the other fields of the title line.
    let page = Man::new(command.clone()).date(r#""""#).source(concat!("phalanx ", env!("CARGO_PKG_VERSION")));
    let mut text = Vec::new();
    page.render(&mut text)?;
    let mut text = String::from_utf8_lossy(&text).into_owned();
    // roff would join the lines of the help's last section, and so run its examples together.
    if let Some((before, notes)) = text.split_once(".SH EXTRA\n") {
        text = format!("{before}.SH NOTES\n{}", notes.replace('\n', "\n.br\n"));
    }
    fs::write(directory.join(page.get_filename()), text)?;
    let mut visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible.try_for_each(|command| write_pages(command, directory))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn nested_commands_get_their_own_pages() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("man1");
        Arguments { directory: LocalPath::unchecked(directory.clone()) }
            .run(crate::arguments::Arguments::command())
            .unwrap();
        let page = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
        assert!(page("phalanx.1").contains(r"phalanx\-batch(1)"));
        assert!(page("phalanx-batch-run.1").contains(r"\-\-range"));
        assert!(!directory.join("phalanx-help.1").exists());
    }
}
