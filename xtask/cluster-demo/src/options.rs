//! The demo's command-line options.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::protocol::{NodeOptions, Tcp};

pub(crate) const USAGE: &str = "cargo xtask cluster-demo [OPTIONS]

  --controls N     number of control nodes at the start (default 3)
  --workers N      number of workers at the start (default 5)
  --input DIR      let the workers process the files in this directory (default: this repository); uses the
                   files that git tracks, or outside a repository everything except .git and target
  --seconds N      run for at least this many seconds (default 10)
  --seed N         seed for the order of the files in each pass (default 1)
  --with SCENARIO  also run this scenario; may be repeated
                     kill     kill a control node and a worker (default, unless --no-faults is given)
                     join     add a control node and a worker (default, unless --no-faults is given)
                     leave    make a control node leave gracefully
                     pause    freeze a control node for 20 s, then resume it (needs 3 control nodes)
                     silence  freeze a worker and a control node until they are declared dead, then kill them
                     all      all of the above
                     batches  process the files in durable batches, instead of sending each to a task
                     dashboard
                              serve the web dashboard, and add a recording of it to the report
                     jobs     keep 3 instances of a job running while a worker is killed and another joins
                     topics   publish and subscribe with applications and MQTT clients on all control nodes,
                              and verify that every acknowledged message reaches every subscriber
                     data     write objects and records continuously, and verify every acknowledged write
                     wasm     push a WebAssembly module to all workers, then call, upgrade and roll it back
                     docker   run containers that succeed, fail or are stopped on all workers (needs a Docker
                              daemon, or root and the Debian packages docker.io and busybox-static)
                   separate several scenarios with commas: --with wasm,docker,jobs,topics
  --no-faults      run only the scenarios given with --with
  --tcp TRANSPORT  accept TCP links over tls or wss only (default: both); matters only if UDP is blocked
  --headless       print plain lines instead of the live view (default if stdout is not a terminal)
  --script         in the live view, first run the scenarios as a headless run does
  --json FILE      write the results to this file
  --report FILE    write the results, with plots, to this file (default demo-report.html)
  --help           print this help

In a terminal, a live view shows the cluster until you quit:
  k kill a control node    c add a control node    d drain a control node
  w kill a worker          n add a worker          q quit";

/// A scenario that `--with` enables. The script runs the faults in the order of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scenario {
    Kill,
    Join,
    Pause,
    Leave,
    Silence,
    Batches,
    Dashboard,
    Jobs,
    Topics,
    Data,
    Wasm,
    Docker,
}

impl Scenario {
    pub(crate) fn needs_services(self) -> bool {
        matches!(self, Self::Batches | Self::Dashboard | Self::Jobs | Self::Topics | Self::Data)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) controls: usize,
    pub(crate) workers: usize,
    pub(crate) input: Option<PathBuf>,
    pub(crate) seconds: u64,
    pub(crate) seed: u64,
    pub(crate) tcp: Tcp,
    pub(crate) scenarios: BTreeSet<Scenario>,
    pub(crate) headless: bool,
    pub(crate) script: bool,
    pub(crate) json: Option<PathBuf>,
    pub(crate) report: PathBuf,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            controls: 3,
            workers: 5,
            input: None,
            seconds: 10,
            seed: 1,
            tcp: Tcp::Both,
            scenarios: BTreeSet::from([Scenario::Kill, Scenario::Join]),
            headless: false,
            script: false,
            json: None,
            report: "demo-report.html".into(),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Demo(Options),
    Node(NodeOptions),
    Help,
}

/// The maximum number of control nodes, and of workers.
pub(crate) const NODES_MAX: usize = 64;

pub(crate) fn parse(arguments: &[String]) -> Result<Command, String> {
    if let [command, json] = arguments
        && command == "node"
    {
        let options = serde_json::from_str(json).map_err(|error| format!("invalid node settings: {error}"));
        return options.map(Command::Node);
    }
    let mut options = Options::default();
    let (mut requested, mut has_default_scenarios) = (BTreeSet::<Scenario>::new(), true);
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let mut value = || rest.next().ok_or_else(|| format!("{argument} needs a value"));
        match argument.as_str() {
            "--controls" => options.controls = number(argument, value()?)?,
            "--workers" => options.workers = number(argument, value()?)?,
            "--input" => options.input = Some(value()?.into()),
            "--seconds" => options.seconds = number(argument, value()?)?,
            "--seed" => options.seed = number(argument, value()?)?,
            "--tcp" => {
                options.tcp = match value()?.as_str() {
                    "tls" => Tcp::Tls,
                    "wss" => Tcp::WebSocket,
                    other => return Err(format!("invalid value {other:?} for --tcp: expected tls or wss")),
                }
            }
            "--no-faults" => has_default_scenarios = false,
            "--with" => {
                for name in value()?.split(',') {
                    requested.extend(parse_scenarios(name)?);
                }
            }
            "--headless" => options.headless = true,
            "--script" => options.script = true,
            "--json" => options.json = Some(value()?.into()),
            "--report" => options.report = value()?.into(),
            "--help" | "-h" => return Ok(Command::Help),
            other => return Err(format!("unknown option {other}")),
        }
    }
    if !has_default_scenarios {
        options.scenarios.clear();
    }
    options.scenarios.extend(requested);
    check(&options)?;
    Ok(Command::Demo(options))
}

fn parse_scenarios(name: &str) -> Result<&'static [Scenario], String> {
    match name {
        "kill" => Ok(&[Scenario::Kill]),
        "join" => Ok(&[Scenario::Join]),
        "pause" => Ok(&[Scenario::Pause]),
        "leave" => Ok(&[Scenario::Leave]),
        "silence" => Ok(&[Scenario::Silence]),
        "all" => Ok(&[Scenario::Kill, Scenario::Join, Scenario::Pause, Scenario::Leave, Scenario::Silence]),
        "batches" => Ok(&[Scenario::Batches]),
        "dashboard" => Ok(&[Scenario::Dashboard]),
        "jobs" => Ok(&[Scenario::Jobs]),
        "topics" => Ok(&[Scenario::Topics]),
        "data" => Ok(&[Scenario::Data]),
        "wasm" => Ok(&[Scenario::Wasm]),
        "docker" => Ok(&[Scenario::Docker]),
        other => Err(format!(
            "invalid value {other:?} for --with: expected kill, join, leave, pause, silence, all, batches, \
             dashboard, jobs, topics, data, wasm or docker"
        )),
    }
}

/// Checks that there are enough nodes for the enabled scenarios, and no more than `NODES_MAX` of each role.
fn check(options: &Options) -> Result<(), String> {
    let least = if options.scenarios.is_empty() { 1 } else { 2 };
    let fits = |count: usize| (least..=NODES_MAX).contains(&count);
    if !fits(options.controls) || !fits(options.workers) {
        return Err(format!("--controls and --workers must each be between {least} and {NODES_MAX}"));
    }
    if options.scenarios.contains(&Scenario::Pause) && options.controls < 3 {
        return Err(
            "--with pause needs at least 3 control nodes, so that a majority keeps running".to_owned()
        );
    }
    Ok(())
}

fn number<T: std::str::FromStr>(option: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|_| format!("{option} needs a number, not {value:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Command, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn valid_options_parse_and_errors_name_the_option() {
        let Ok(Command::Demo(options)) = parse_line("--controls 5 --no-faults --json out.json") else {
            panic!("the options are valid");
        };
        assert_eq!((options.controls, options.workers, options.scenarios.len()), (5, 5, 0));
        assert_eq!(parse_line("--help"), Ok(Command::Help));
        assert!(parse_line("--tcp quic").unwrap_err().contains("quic"));
        assert!(parse_line("--workers many").unwrap_err().contains("--workers"));
        assert!(parse_line("--frobnicate").unwrap_err().contains("--frobnicate"));
        assert!(parse_line("--controls 1").is_err(), "a kill needs a second control node to fail over to");
    }

    #[test]
    fn scenarios_accumulate_and_need_enough_nodes() {
        let Ok(Command::Demo(options)) = parse_line("--with leave --with pause --with leave") else {
            panic!("the options are valid");
        };
        assert_eq!(
            options.scenarios,
            BTreeSet::from([Scenario::Kill, Scenario::Join, Scenario::Leave, Scenario::Pause])
        );
        let Ok(Command::Demo(options)) = parse_line("--with join --no-faults") else {
            panic!("the options are valid");
        };
        assert_eq!(
            options.scenarios,
            BTreeSet::from([Scenario::Join]),
            "--no-faults keeps the scenarios given with --with"
        );
        let Ok(Command::Demo(options)) = parse_line("--no-faults --with wasm,docker --with all") else {
            panic!("the options are valid");
        };
        assert_eq!(options.scenarios.len(), 7, "`all` adds only the five fault scenarios");
        assert!(!options.scenarios.contains(&Scenario::Jobs));
        assert!(parse_line("--with wasm,cheese").unwrap_err().contains("cheese"));
        assert!(parse_line("--with cheese").unwrap_err().contains("cheese"));
        assert!(parse_line("--with pause --controls 2").unwrap_err().contains("pause"));
        assert!(parse_line("--with leave --no-faults --controls 1").is_err());
    }
}
