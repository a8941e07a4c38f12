//! The layout of the help: commands are grouped by purpose, and `batch run -h` has only the common flags.

use std::fmt::Write;

use clap::Command;

/// The headings of `phalanx --help`, each with its commands. A build may lack some of the commands.
const GROUPS: [(&str, &str); 8] = [
    ("Run work", "batch submit schedule job service task exec docker class"),
    ("Set up a cluster", "dev init worker agent config secret"),
    ("Monitor", "status doctor top ui usage events debug discover"),
    ("Data and messages", "cp data kv vault topic mqtt publish"),
    ("Users and access", "invite login logout whoami certificates renew revoke token quota audit"),
    ("Manage nodes", "node join leave remove"),
    ("Back up and repair", "backup snapshot state recover"),
    ("Other", "completion version"),
];

/// The flags that `batch run -h` shows.
const COMMON_RUN_FLAGS: &str = "file name detach local out range each lines csv upload cores memory retries";

const RUN_SUMMARY: &str = "\
Placeholders: {} the item, {in} its file, {out} a path for its result. No shell is involved.
Example: phalanx batch run --each photos --out thumbs -- convert {in} -resize 200 {out}
`phalanx batch run --help` has all flags, including SSH, Slurm, GPUs, pipelines and schedules.";

pub(crate) trait HelpLayout {
    /// Applies the layout to the complete definition of `phalanx`.
    fn with_help_layout(self) -> Self;
}

impl HelpLayout for Command {
    fn with_help_layout(self) -> Self {
        let (header, literal) = (self.get_styles().get_header(), self.get_styles().get_literal());
        let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
        for (heading, names) in GROUPS {
            let _ = writeln!(text, "\n{header}{heading}:{header:#}");
            for command in names.split(' ').filter_map(|name| self.find_subcommand(name)) {
                let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
                let _ = writeln!(text, "  {literal}{name:<14}{literal:#}{about}");
            }
        }
        let _ = write!(text, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
        edit(self.help_template(text), "batch", |batch| edit(batch, "run", shorten_run))
    }
}

/// Unlike `mut_subcommand`, this keeps the order of the subcommands.
fn edit(group: Command, name: &str, change: fn(Command) -> Command) -> Command {
    group.mut_subcommands(|one| if one.get_name() == name { change(one) } else { one })
}

fn shorten_run(run: Command) -> Command {
    let details = run.get_after_help().cloned().unwrap_or_default();
    run.after_long_help(details).after_help(RUN_SUMMARY).mut_args(|flag| {
        let is_common = flag.get_long().is_none_or(|name| COMMON_RUN_FLAGS.split(' ').any(|it| it == name));
        flag.hide_short_help(!is_common)
    })
}
