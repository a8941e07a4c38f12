//! The command-line definition and its parsing.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Error, Parser, Subcommand};
use phalanx::Login;

#[cfg(feature = "wasm")]
use crate::command::class;
#[cfg(feature = "files")]
use crate::command::cp;
#[cfg(feature = "docker")]
use crate::command::docker;
#[cfg(feature = "process")]
use crate::command::exec;
#[cfg(feature = "kv")]
use crate::command::kv;
use crate::command::{
    audit, backup, batch, certificate, change, completion, config, data, debug, dev, discover, doctor,
    events, init, invite, job, man, mqtt, node, schedule, secret, service, snapshot, state, status, task,
    token, top, topic, ui, vault, version, worker,
};
use crate::config::ConfigArguments;
use crate::help::HelpLayout;

/// Run and operate Phalanx clusters
#[derive(Debug, Parser)]
#[command(name = "phalanx", version, max_term_width = 100, mut_subcommands = with_aliases, with_help_layout())]
#[command(
    after_help = "Exit codes: 0 success, 1 failure, 2 invalid usage or configuration, 3 not found, 4 no node \
         reachable, 5 permission denied."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster on this machine, to try Phalanx or to develop with it
    Dev(dev::Arguments),
    /// Set up this machine as the first node of a cluster, or add it to one
    Init(Box<init::Arguments>),
    /// Run a temporary worker, which exits when idle and leaves nothing behind
    Worker(Box<worker::Arguments>),
    /// Run a control node or a worker
    Agent(Box<ConfigArguments>),
    /// Show the state of a node and its view of the cluster
    Status(status::Arguments),
    /// Diagnose problems in a cluster and suggest fixes
    Doctor(doctor::Arguments),
    /// Collect cluster diagnostics into an archive for a bug report
    Debug(debug::Arguments),
    /// List, describe, label, drain, stop and forget nodes
    #[command(subcommand)]
    Node(node::Command),
    /// Show the resource usage of all nodes, updated live
    Top(top::Arguments),
    /// Open the cluster dashboard in a browser
    Ui(ui::Arguments),
    /// Manage jobs, which keep a number of tasks running
    #[command(subcommand)]
    Job(Box<job::Command>),
    /// List and watch the healthy endpoints of jobs that have ports
    #[command(subcommand)]
    Service(Box<service::Command>),
    /// Run a command once for each number, file, line or row, or a pipeline of such steps
    Run(Box<batch::Run>),
    /// List, follow, retry and cancel batches, and download their results
    #[command(subcommand)]
    Batch(Box<batch::Command>),
    /// Queue one command, which runs when a worker has the resources for it
    Submit(Box<batch::Submit>),
    /// Run a batch or a pipeline at fixed times
    #[command(subcommand)]
    Schedule(Box<schedule::Command>),
    /// Store passwords and keys for jobs and batches
    #[command(subcommand)]
    Vault(vault::Command),
    /// Show each user's cores, GPUs and storage, and their hours this month
    Usage(crate::command::quota::Usage),
    /// Limit each user's cores, GPUs, storage and priority
    #[command(subcommand)]
    Quota(crate::command::quota::Command),
    /// Run, list, inspect and stop tasks
    #[command(subcommand)]
    Task(task::Command),
    /// Run a program on a worker, attached to this terminal
    #[cfg(feature = "process")]
    Exec(Box<exec::Arguments>),
    /// Copy files and directories to and from workers
    #[cfg(feature = "files")]
    Cp(cp::Arguments),
    /// Run and manage containers and images on workers
    #[cfg(feature = "docker")]
    Docker(Box<docker::Arguments>),
    /// Deploy WebAssembly modules to workers and call them
    #[cfg(feature = "wasm")]
    Class(class::Arguments),
    /// Store and retrieve objects in replicated storage
    Data(Box<data::Arguments>),
    /// Read and write a worker's key-value store
    #[cfg(feature = "kv")]
    Kv(kv::Arguments),
    /// Publish and subscribe to topics
    Topic(Box<topic::Arguments>),
    /// List and manage MQTT clients
    Mqtt(mqtt::Arguments),
    /// Show cluster events
    Events(events::Arguments),
    /// Broadcast a message to all nodes of a cluster
    Publish(change::Publish),
    /// Connect a node to other nodes, merging their clusters
    Join(change::Join),
    /// Make a node leave its cluster gracefully and shut down
    Leave(change::Leave),
    /// Permanently remove a control node from the cluster
    Remove(change::Remove),
    /// Show and repair the cluster state that the control nodes replicate
    State(Box<state::Arguments>),
    /// Restore the cluster state's quorum after most voters are lost for good
    Recover(state::Recover),
    /// Save, verify or restore the cluster state with its files
    Backup(backup::Arguments),
    /// Save or restore the cluster state without its files
    Snapshot(snapshot::Arguments),
    /// Create an invitation for an operator or a worker, or a join token for several workers
    #[command(subcommand)]
    Invite(invite::Invite),
    /// Log in to a cluster with an invitation
    Login(certificate::Login),
    /// Delete your login from this machine
    Logout(certificate::Logout),
    /// Show the name and role with which you are authenticated
    Whoami(certificate::Whoami),
    /// List the certificates of operators and workers
    #[command(alias = "passports")]
    Certificates(certificate::ListCertificates),
    /// Let a login renew itself whenever it is used, or let it end
    Renew(certificate::Renew),
    /// Revoke all credentials of an operator or a worker
    Revoke(certificate::Revoke),
    /// Create tokens for the HTTP API; list and revoke tokens and invitations
    #[command(subcommand)]
    Token(token::Command),
    /// Show the audit log of operator actions
    Audit(audit::Arguments),
    /// Generate and rotate the cluster's own secret; for the passwords of jobs, see vault
    #[command(subcommand)]
    Secret(secret::Command),
    /// Check or show the configuration of an agent
    #[command(subcommand)]
    Config(config::Command),
    /// Run discovery and show its queries and results
    Discover(discover::Arguments),
    /// Generate a shell completion script
    Completion(completion::Arguments),
    /// Show the version of this program and the features that it was built with
    Version(version::Arguments),
    /// Write the manual pages to a directory
    #[command(hide = true)]
    Man(man::Arguments),
    /// Send a JSON request to a job class, for the Python package
    #[command(hide = true)]
    Call(Box<crate::command::call::Arguments>),
}

/// The names that users of other tools try, each with the subcommands that it can stand for, in order of
/// preference.
const ALIASES: [(&str, &[&str]); 3] =
    [("list", &["ls", "ps"]), ("delete", &["rm"]), ("status", &["describe", "show"])];

/// Adds [`ALIASES`] to the subcommands of `group`, at every depth. A subcommand with an alias's name takes
/// precedence. The aliases are hidden, so that help and completions offer each command once.
fn with_aliases(mut group: clap::Command) -> clap::Command {
    for (alias, names) in ALIASES {
        let name = names.iter().find(|name| group.find_subcommand(name).is_some());
        if let (Some(name), None) = (name, group.find_subcommand(alias)) {
            // Unlike `mut_subcommand`, this keeps the order of the subcommands.
            group = group.mut_subcommands(|one| if one.get_name() == *name { one.alias(alias) } else { one });
        }
    }
    group.mut_subcommands(with_aliases)
}

/// The `--wait` flag. Its value is optional, so the next argument can be either its value or a positional
/// argument.
const WAIT: &str = "--wait";

/// A command line that has only `exec`. Scripts run that command in loops, and building the definitions of all other
/// commands would take a tenth of its time.
#[cfg(feature = "process")]
#[derive(Parser)]
enum ExecOnly {
    Exec(Box<exec::Arguments>),
}

/// Parses the command line. `--wait 30s` is accepted as well as `--wait=30s`, unless the command needs the
/// word after `--wait` as a positional argument.
pub(crate) fn parse(given: &[OsString]) -> Result<Arguments, Error> {
    // Help and errors come from the complete definition.
    #[cfg(feature = "process")]
    if given.get(1).is_some_and(|command| command == "exec")
        && let Ok(ExecOnly::Exec(arguments)) = ExecOnly::try_parse_from(given)
    {
        return Ok(Arguments { command: Command::Exec(arguments) });
    }
    let parsed = Arguments::try_parse_from(given).or_else(|error| match with_value_joined(given) {
        Some(joined) => Arguments::try_parse_from(joined),
        None => Err(crate::features::explain(point_to_vault(error, given), given)),
    });
    parsed.map_err(hide_credential)
}

/// Replaces the error for `secret put` and the like, which users of other tools try for the vault.
fn point_to_vault(error: Error, given: &[OsString]) -> Error {
    let verb = match given.get(2).and_then(|verb| verb.to_str()) {
        _ if error.kind() != ErrorKind::InvalidSubcommand || given[1] != "secret" => return error,
        Some("put" | "set" | "create" | "add") => "put",
        Some("ls" | "list" | "get") => "ls",
        Some("rm" | "delete") => "rm",
        _ => return error,
    };
    let message = format!(
        "`phalanx secret` manages the cluster's own secret; for the passwords and keys of jobs and batches, use \
         `phalanx vault {verb}`\n"
    );
    Error::raw(error.kind(), message)
}

/// Replaces an error that would quote a join token, an invitation or a login.
fn hide_credential(error: Error) -> Error {
    /// Every credential is longer than this, unlike a file that is named after one.
    const LENGTH_MIN: usize = 100;
    let text = error.to_string();
    let quotes =
        |prefix| text.split_whitespace().any(|word| word.len() > LENGTH_MIN && word.contains(prefix));
    let usage = if quotes(Login::JOIN_TOKEN_PREFIX) {
        "a join token is not expected here; to add this machine as a worker, run `phalanx init --join TOKEN`\n"
    } else if quotes(Login::INVITATION_PREFIX) || quotes(Login::PREFIX) {
        "an invitation or a login is not expected here; see `phalanx login --help` and `phalanx init --help`\n"
    } else {
        return error;
    };
    Error::raw(error.kind(), usage)
}

/// Rewrites `--wait 30s` as `--wait=30s`. Returns `None` unless the argument after `--wait` begins with a
/// digit.
fn with_value_joined(given: &[OsString]) -> Option<Vec<OsString>> {
    let end = given.iter().position(|argument| argument == "--").unwrap_or(given.len());
    let at = given[..end].iter().position(|argument| argument == WAIT)?;
    let value = given[..end].get(at + 1)?.to_str()?;
    if !value.starts_with(|letter: char| letter.is_ascii_digit()) {
        return None;
    }
    let joined = OsString::from(format!("{WAIT}={value}"));
    Some([&given[..at], &[joined], &given[at + 2..]].concat())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn usage_error_does_not_quote_a_join_token() {
        let token = format!("{}{}", Login::JOIN_TOKEN_PREFIX, "x".repeat(400));
        let error = parse(&["phalanx", "init", &token].map(OsString::from)).err().unwrap().to_string();
        assert!(error.contains("init --join TOKEN") && !error.contains("xxx"), "{error}");
    }

    /// Snapshots the help of the commands that the default features include.
    #[cfg(all(feature = "kv", feature = "files", feature = "process"))]
    #[test]
    fn help_matches_snapshot() {
        let mut command = Arguments::command().term_width(100);
        // Omit the commands of non-default features, so that the snapshot does not depend on them.
        let help = command.render_long_help().to_string();
        let is_default = |line: &&str| !line.starts_with("  docker ") && !line.starts_with("  class ");
        let mut all: String = help.split_inclusive('\n').filter(is_default).collect();
        command.build();
        for path in [
            "agent",
            "status",
            "doctor",
            "debug",
            "events",
            "discover",
            "node drain",
            "task run",
            "job",
            "job apply",
            "exec",
            "cp",
            "data create",
            "data put",
            "kv put",
            "top",
            "ui",
            "topic",
            "topic pub",
            "topic sub",
            "topic ls",
            "topic rules",
            "mqtt",
            "invite operator",
            "login",
            "revoke",
            "token create",
            "audit",
        ] {
            let subcommand =
                path.split(' ').try_fold(&mut command, |command, name| command.find_subcommand_mut(name));
            let help = subcommand.expect("the subcommand exists").render_help();
            all.push_str(&format!("\n---- {path} ----\n{help}"));
        }
        insta::assert_snapshot!(all);
    }

    fn message(line: &str) -> String {
        parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>()).unwrap_err().to_string()
    }

    #[test]
    fn every_command_is_in_one_group_of_the_help() {
        let help = message("phalanx --help");
        for command in Arguments::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "add {name} to `help::GROUPS`");
        }
    }

    #[test]
    fn short_help_of_run_fits_on_a_screen() {
        for command in ["phalanx run", "phalanx batch run"] {
            let error =
                Arguments::command().term_width(100).try_get_matches_from(command.split(' ').chain(["-h"]));
            let short = error.unwrap_err().to_string();
            assert!(short.lines().count() <= 40, "{short}");

            let long = message(&format!("{command} --help"));
            assert!(long.contains("--lost-after") && long.contains("{outdir}"), "{long}");
            assert_eq!(long.contains("--edition"), command.contains("batch"));
        }
    }

    #[test]
    fn secret_put_points_to_the_vault_without_quoting_the_value() {
        let error = message("phalanx secret put db hunter2");
        assert!(error.contains("`phalanx vault put`") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn wait_duration_may_be_a_separate_argument() {
        let read = |line: &str| parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        let same = |one: &str, other: &str| {
            let parsed = |line| format!("{:?}", read(line).expect(line).command);
            assert_eq!(parsed(one), parsed(other));
        };
        for command in ["apply web.toml", "scale web 3", "stop web", "start web", "rm web"] {
            same(&format!("phalanx job {command} --wait 90S"), &format!("phalanx job {command} --wait=90s"));
        }
        same("phalanx status --wait 30s", "phalanx status --wait=30s");
        same("phalanx job apply --wait 30s web.toml", "phalanx job apply web.toml --wait=30s");
        same("phalanx job apply -f web.toml --wait 30s", "phalanx job apply -f web.toml --wait=30s");
        // A positional argument after `--wait` stays positional.
        same("phalanx job scale web --wait 3", "phalanx job scale web 3 --wait");
        same("phalanx job apply --wait web.toml", "phalanx job apply web.toml --wait=5m");
        let refused = read("phalanx job stop web --wait 5M").unwrap_err().to_string();
        assert!(refused.contains("5m for minutes"), "{refused}");
    }

    #[cfg(feature = "process")]
    #[test]
    fn exec_is_parsed_as_by_the_complete_definition() {
        for line in
            ["exec w -n --env A=b -o json --socket s -- ls -l", "exec w", "exec -t -n w -- sh", "exec -h"]
        {
            let words: Vec<_> = ["phalanx"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
            let shown = |parsed: Result<Arguments, Error>| {
                parsed.map_or_else(|error| error.to_string(), |arguments| format!("{arguments:?}"))
            };
            assert_eq!(shown(parse(&words)), shown(Arguments::try_parse_from(&words)));
        }
    }

    #[test]
    fn aliases_apply_at_every_depth() {
        let parsed = |line: &str| {
            let words: Vec<_> = ["phalanx"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
            format!("{:?}", parse(&words).expect(line).command)
        };
        for (alias, command) in [
            ("node list", "node ls"),
            ("topic rules list", "topic rules ls"),
            ("batch delete a", "batch rm a"),
            ("job status a", "job describe a"),
            ("data status a", "data show a"),
        ] {
            assert_eq!(parsed(alias), parsed(command));
        }
    }

    #[test]
    fn command_line_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn no_flag_takes_a_secret() {
        let command = Arguments::command();
        let all = command.get_subcommands().flat_map(clap::Command::get_arguments);
        // `--secret VARIABLE=NAME` and `--s3-secret NAME` name a secret in the vault.
        let all = all.filter(|flag| flag.get_value_names().is_none_or(|names| !names[0].ends_with("NAME")));
        let secret = all.filter_map(clap::Arg::get_long).filter(|name| name.contains("secret"));
        assert!(secret.into_iter().all(|name| name == "secret-file"));
    }
}
