//! `cargo xtask lab`: an uneven cluster in network namespaces, which stays up between invocations.

mod check;
mod cluster;
mod layout;
mod machine;

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

use test_kit::shell;

use crate::{Workspace, cargo};
use cluster::Lab;
use machine::Machine;

/// The environment variable that selects a lab if `--name` is absent.
const NAME_VARIABLE: &str = "LAB_NAME";

const NAME_BYTES_MAX: usize = 32;

const USAGE: &str = "cargo xtask lab COMMAND [--name LAB]

  up [--program PATH] [--allow-programs LIST] [--store-files SIZE] [--no-strict-state] [--shared]
     [--shared-mount] [FLAG]…
                              start the lab; each FLAG goes to `phalanx init` on the control nodes
  status                      list the hosts
  down                        remove the lab with all its processes and files
  run HOST -- COMMAND…        run a command in the home directory of the host's user
  put HOST PATH…              copy files and directories into that home directory
  install PATH HOST…          replace the hosts' `phalanx`; a running node changes when it restarts
  kill HOST…                  kill all processes of the hosts
  stop HOST…                  like kill, after stopping each node gracefully
  start HOST… [-- COMMAND…]   start the nodes again, optionally with another command
  freeze HOST…, thaw HOST…    suspend or resume all processes
  cut HOST…, reconnect HOST…  separate this group of hosts from all others, or undo that
  link HOST KBIT MS           set the rate in kbit/s and the added round-trip time; 0 removes either
  block HOST…, unblock HOST…  drop all packets between these hosts, which still reach the others, or undo that
  disk HOST MIB               set the size of the disk; the first time, this restarts a host whose disk had no limit
  snapshot HOST… [--label L]  copy the disks
  restore HOST… [--label L]   kill the hosts, put the copies back, and start the nodes that were running
  check [--program PATH]      test all of this on a temporary lab
  queue [--program PATH] [--seed N]
                              on a temporary lab, test that 20 random sequences of faults lose no item of a queue
  in-place [--program PATH]   on a temporary lab, test that faults leave the right files of an in-place batch
  call-files [--program PATH] on a temporary lab, test Python calls that turn Parquet files into others

--name or LAB_NAME selects one of several labs. All commands need root. See tests/README.md.
";

/// Returns the reason why this machine cannot run a lab, if there is one.
pub(crate) fn missing_prerequisite() -> Option<&'static str> {
    let probes = [
        (
            "command -v vde_switch; command -v wirefilter",
            "cannot delay packets (Debian: apt-get install vde-switch vde-wirefilter)",
        ),
        (
            "unshare --net sh -ec 'ip tuntap add probe mode tap
                 tc qdisc add dev probe root tbf rate 1mbit burst 16kb latency 1s
                 iptables --wait -t nat -A POSTROUTING -j MASQUERADE'
             unshare --mount mount -n -t overlay -o lowerdir=/etc:/usr/bin probe /usr/bin",
            "the kernel lacks tap devices, the tbf queueing discipline, NAT or overlayfs",
        ),
    ];
    crate::nemesis::missing_prerequisite()
        .or_else(|| probes.into_iter().find_map(|(script, reason)| shell(script).is_err().then_some(reason)))
}

/// Runs the task.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let mut arguments = arguments.iter().map(String::as_str);
    let mut words: Vec<&str> = arguments.by_ref().take_while(|word| *word != "--").collect();
    let command: Vec<&str> = arguments.collect();
    if words.is_empty() || words[0] == "help" || words.contains(&"--help") || words.contains(&"-h") {
        print!("{USAGE}");
        return Ok(ExitCode::SUCCESS);
    }
    let default = std::env::var(NAME_VARIABLE).unwrap_or("default".to_owned());
    let lab = Lab::new(valid_name(take_option(&mut words, "--name")?.unwrap_or(&default))?);
    match (&words[..], &command[..]) {
        (["up", flags @ ..], _) => {
            let mut flags = flags.to_vec();
            let programs = take_option(&mut flags, "--allow-programs")?.unwrap_or(layout::PROGRAMS);
            let program = program(take_option(&mut flags, "--program")?)?;
            let mut worker_flags = vec!["--allow-programs", programs];
            worker_flags.extend(
                take_option(&mut flags, "--store-files")?.iter().flat_map(|size| ["--store-files", size]),
            );
            worker_flags.extend(flags.iter().chain(&command).copied().find(|flag| *flag == "--shared"));
            lab.up(&program, &worker_flags, &[flags, command].concat())?.cancel();
            lab.print_status()?;
        }
        (["check"], []) => check::run(&program(None)?)?,
        (["check", "--program", path], []) => check::run(&program(Some(path))?)?,
        (["in-place"], []) => check::in_place(&program(None)?)?,
        (["in-place", "--program", path], []) => check::in_place(&program(Some(path))?)?,
        (["call-files"], []) => check::call_files(&program(None)?)?,
        (["call-files", "--program", path], []) => check::call_files(&program(Some(path))?)?,
        (["queue", options @ ..], []) => {
            let mut options = options.to_vec();
            let path = take_option(&mut options, "--program")?;
            let seed = take_option(&mut options, "--seed")?.map(str::parse).transpose();
            let seed = seed.map_err(|_| "--seed needs a whole number")?;
            if let Some(unknown) = options.first() {
                return Err(format!("unknown argument {unknown:?}; see `cargo xtask lab help`"));
            }
            check::queue(&program(path)?, seed)?;
        }
        (["down"], []) if !lab.directory.exists() => {
            lab.down(None).map(|()| println!("the lab {} is not up", lab.name))?
        }
        (["down"], []) => lab.down(None)?,
        (["down", "--creator", creator], []) => lab.down(Some(creator))?,
        (["run", host], [program, arguments @ ..]) => {
            lab.check_up()?;
            return cargo::exec(
                lab.machine(host)?.launcher(program)?.command(arguments).stdin(Stdio::inherit()),
            );
        }
        _ => operate(&lab, words, &command)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command that acts on a running lab.
fn operate(lab: &Lab, mut words: Vec<&str>, command: &[&str]) -> Result<(), String> {
    let has_label = words.contains(&"snapshot") || words.contains(&"restore");
    let label = if has_label { take_option(&mut words, "--label")? } else { None };
    let label = valid_name(label.unwrap_or("default"))?;
    let each = |hosts: &[&str], action: &dyn Fn(&Machine<'_>) -> Result<(), String>| {
        lab.check_up()?;
        if hosts.is_empty() {
            return Err(format!("{} needs a host; `cargo xtask lab status` lists them", words[0]));
        }
        hosts.iter().map(|host| lab.machine(host)).collect::<Result<Vec<_>, _>>()?.iter().try_for_each(action)
    };
    let number =
        |text: &str| text.parse().map_err(|_| format!("{} needs whole numbers, not {text:?}", words[0]));
    match (&words[..], command) {
        (["status"], []) => lab.check_up().and_then(|()| lab.print_status()),
        (["put", host, paths @ ..], []) if !paths.is_empty() => each(&[host], &|it| it.put(paths)),
        (["install", path, hosts @ ..], []) => {
            each(hosts, &|_| Ok(())).and_then(|()| lab.install(path.as_ref(), hosts))
        }
        (["link", host, rate, delay], []) => each(&[host], &|it| it.set_link(number(rate)?, number(delay)?)),
        (["disk", host, size], []) => each(&[host], &|it| it.set_disk(number(size)?)),
        (["block", hosts @ ..], []) if hosts.len() > 1 => each(hosts, &|it| {
            lab.machines()
                .filter(|other| other.name != it.name && hosts.contains(&other.name))
                .try_for_each(|other| it.block(&other))
        }),
        (["unblock", hosts @ ..], []) => each(hosts, &|it| it.unblock()),
        (["start", hosts @ ..], _) => {
            each(hosts, &|it| it.start(command).and_then(|()| it.save_command(command)))
        }
        (["stop", hosts @ ..], []) => each(hosts, &|it| it.stop()),
        (["kill", hosts @ ..], []) => each(hosts, &|it| it.kill()),
        (["freeze", hosts @ ..], []) => each(hosts, &|it| it.freeze()),
        (["thaw", hosts @ ..], []) => each(hosts, &|it| it.thaw()),
        (["cut", hosts @ ..], []) => each(hosts, &|it| it.cut()),
        (["reconnect", hosts @ ..], []) => each(hosts, &|it| it.reconnect()),
        (["snapshot", hosts @ ..], []) => each(hosts, &|it| it.snapshot(label)),
        (["restore", hosts @ ..], []) => {
            each(hosts, &|it| it.check_snapshot(label))?;
            // A node that started earlier would catch up from those that are not restored yet.
            let mut stopped = Vec::new();
            for machine in lab.machines().filter(|machine| hosts.contains(&machine.name)) {
                stopped.extend(machine.restore(label)?.then_some(machine));
            }
            stopped.iter().try_for_each(|machine| machine.restart())
        }
        _ => Err(format!("invalid command `lab {}`; usage:\n\n{}", words.join(" "), USAGE.trim_end())),
    }
}

/// Checks the prerequisites, and returns the given executable or builds one.
fn program(given: Option<&str>) -> Result<PathBuf, String> {
    match (missing_prerequisite(), given) {
        (Some(reason), _) => Err(reason.to_owned()),
        (None, Some(path)) => Ok(path.into()),
        (None, None) => cargo::build_program(&Workspace::load()?),
    }
}

/// Removes `flag` and its value from `words`, and returns the value.
fn take_option<'a>(words: &mut Vec<&'a str>, flag: &str) -> Result<Option<&'a str>, String> {
    let Some(at) = words.iter().position(|word| word.split('=').next() == Some(flag)) else {
        return Ok(None);
    };
    match words.remove(at).split_once('=') {
        Some((_, value)) => Ok(Some(value)),
        None if at < words.len() => Ok(Some(words.remove(at))),
        None => Err(format!("{flag} needs a value; see `cargo xtask lab help`")),
    }
}

/// Checks the name of a lab or a snapshot, which becomes part of paths and shell scripts.
fn valid_name(name: &str) -> Result<&str, String> {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
    match name.len() <= NAME_BYTES_MAX && name.split('-').all(is_word) {
        true => Ok(name),
        false => Err(format!(
            "invalid name {name:?}: use up to {NAME_BYTES_MAX} letters, digits and inner hyphens"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_no_quotes_and_are_not_paths() {
        assert!(valid_name("before-2").is_ok());
        for name in ["", "..", "a/b", "a b", "a.b", "*", "-r", &"a".repeat(33)] {
            assert!(valid_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn options_are_taken_from_any_position() {
        let mut words = vec!["--name", "a", "up", "--program=b", "--other", "--label"];
        assert_eq!(take_option(&mut words, "--name"), Ok(Some("a")));
        assert_eq!(take_option(&mut words, "--program"), Ok(Some("b")));
        assert!(take_option(&mut words, "--label").is_err());
        assert_eq!(words, ["up", "--other"]);
    }
}
