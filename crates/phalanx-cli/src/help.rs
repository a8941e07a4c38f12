//! The layout of the help: commands are grouped by purpose, and `run -h` has only the common flags.

use std::fmt::Write;

use clap::Command;

/// The headings of `phalanx --help`, each with its commands. A build may lack some of the commands.
const GROUPS: [(&str, &str); 8] = [
    ("Run work", "run batch submit schedule job service task exec docker class"),
    ("Set up a cluster", "dev init worker agent config secret"),
    ("Monitor", "status doctor top ui usage events debug discover"),
    ("Data and messages", "cp data kv vault topic mqtt publish"),
    ("Users and access", "invite login logout whoami certificates renew revoke token quota audit"),
    ("Manage nodes", "node join leave remove"),
    ("Back up and repair", "backup snapshot state recover"),
    ("Other", "completion version"),
];

/// The flags that `run -h` shows.
const COMMON_RUN_FLAGS: &str = "file local cache out keep-order range each csv upload stdout script";

const RUN_SUMMARY: &str = "\
Placeholders: {} the item, {1} one of its values, {in} the file that it names, {out} a result of that
name, {out.} the same without its extension. Each item starts in a fresh directory, without a shell.
  phalanx run --local --out jpeg -- convert {in} {out.}.jpg ::: *.png
  phalanx run --local -k --upload sim.py -- python3 sim.py {1} {2} ::: 0.1 0.2 ::: 4 8 > sweep.csv
`phalanx run --help` has all flags, including SSH, Slurm, GPUs, pipelines and schedules.";

const BATCH_RUN_SUMMARY: &str = "\
Use `phalanx run` for new work. `phalanx batch run --help` has all flags.";

const EARLIER_DEFAULTS: &str = "\
This describes the edition 2028. Without an edition, items may run in your directory and with the worker's environment, \
and --out saves only the final steps. Before the edition 2028, replaced files move to DIR/.replaced, and a schedule \
never lists a directory again.";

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

        let program = edit(self.help_template(text), "run", |run| shorten_run(run, RUN_SUMMARY, ""));
        edit(program, "batch", |batch| {
            edit(batch, "run", |run| shorten_run(run, BATCH_RUN_SUMMARY, EARLIER_DEFAULTS))
        })
    }
}

/// Unlike `mut_subcommand`, this keeps the order of the subcommands.
fn edit(group: Command, name: &str, change: fn(Command) -> Command) -> Command {
    group.mut_subcommands(|one| if one.get_name() == name { change(one) } else { one })
}

/// Makes `-h` show only the common flags and `summary`. `--help` ends with `postscript`.
fn shorten_run(run: Command, summary: &'static str, postscript: &str) -> Command {
    let details = format!("{}\n{postscript}", run.get_after_help().cloned().unwrap_or_default());
    run.after_long_help(details.trim_end().to_owned()).after_help(summary).mut_args(|flag| {
        let is_common = flag.get_long().is_none_or(|name| COMMON_RUN_FLAGS.split(' ').any(|it| it == name));
        flag.hide_short_help(!is_common)
    })
}
