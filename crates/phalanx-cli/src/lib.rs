#![doc = include_str!("../README.md")]
// The print macros panic on a closed pipe or a full disk. Use `errln!` and `output::print`, which do not.
#![warn(clippy::print_stdout, clippy::print_stderr)]

// Declared first, so that the other modules can use `errln!`.
#[macro_use]
mod output;

mod agent;
mod arguments;
mod command;
mod compat;
mod config;
mod credential;
mod delay;
mod dev_sockets;
mod exit;
mod features;
mod help;
mod host_file;
mod ignored_signals;
mod installation;
mod local_path;
mod login;
#[cfg(test)]
mod manual;
mod size;
mod target;

use std::process::ExitCode;

use clap::CommandFactory;
use tokio::runtime::{Builder, Runtime};

use arguments::{Arguments, Command};
use config::Source;
use exit::Failure;
use output::errors::{self, FlushGuard};
use output::escape;

/// The threads of a client command that hosts workers. It may run on a shared login node with hundreds of cores.
const HOSTING_THREADS: usize = 2;

/// Runs the `phalanx` executable. This function is not a stable API.
#[doc(hidden)]
pub fn main() -> ExitCode {
    // Never returns if this process was started as the supervisor of another program.
    #[cfg(all(feature = "process", target_os = "linux"))]
    phalanx_drivers::process::supervise_if_asked();
    let _flush_guard = FlushGuard;
    let arguments = match arguments::parse(&std::env::args_os().collect::<Vec<_>>()) {
        Ok(arguments) => arguments,
        Err(error) => {
            errors::print_usage_error(&error, Arguments::command());
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(1));
        }
    };
    match run(arguments.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            for line in failure.to_string().lines() {
                errln!("phalanx: {}", escape::line(&compat::reword_denial(line)));
            }
            failure.code()
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Agent(arguments) => {
            let (settings, source) = Source::read(*arguments)?;
            let paths = settings.relative_paths.clone();
            let result = runtime(&mut Builder::new_multi_thread())?.block_on(agent::run(settings, source));
            result.map_err(|failure| paths.explain(failure))
        }
        Command::Dev(arguments) if arguments.is_node() => {
            let (settings, source) = arguments.node()?;
            runtime(&mut Builder::new_multi_thread())?.block_on(agent::run(settings, source))
        }
        Command::Init(arguments) => runtime(&mut Builder::new_multi_thread())?.block_on(arguments.run()),
        Command::Worker(arguments) => {
            // Dropping the runtime would wait for blocked threads, and make closing connections log errors.
            std::mem::ManuallyDrop::new(runtime(&mut Builder::new_multi_thread())?).block_on(arguments.run())
        }
        Command::Config(arguments) => arguments.run(),
        Command::Completion(arguments) => arguments.run(Arguments::command()),
        Command::Version(arguments) => arguments.run(),
        Command::Man(arguments) => arguments.run(Arguments::command()),
        command => {
            // A command's own workers must stay connected while a slow reader of the output blocks the main thread.
            let has_hosts = match &command {
                Command::Run(run) => run.has_hosts(),
                Command::Batch(batch) => batch.has_hosts(),
                _ => false,
            };
            let mut builder =
                if has_hosts { Builder::new_multi_thread() } else { Builder::new_current_thread() };
            let runtime = runtime(builder.worker_threads(HOSTING_THREADS))?;
            let result = runtime.block_on(run_client_command(command));
            // Dropping the runtime would wait for a thread that is blocked reading the terminal.
            runtime.shutdown_background();
            result
        }
    }
}

/// Runs a command that may connect to a node.
async fn run_client_command(command: Command) -> Result<(), Failure> {
    if matches!(
        command,
        Command::Run(_) | Command::Batch(_) | Command::Submit(_) | Command::Schedule(_) | Command::Job(_)
    ) {
        delay::expect_quorum();
    }

    match command {
        Command::Dev(arguments) => Box::pin(arguments.run()).await,
        Command::Status(arguments) => arguments.run().await,
        Command::Doctor(arguments) => arguments.run().await,
        Command::Debug(arguments) => arguments.run().await,
        Command::Node(arguments) => arguments.run().await,
        Command::Events(arguments) => arguments.run().await,
        Command::Publish(arguments) => arguments.run().await,
        Command::Join(arguments) => arguments.run().await,
        Command::Leave(arguments) => arguments.run().await,
        Command::Remove(arguments) => arguments.run().await,
        Command::State(arguments) => arguments.run().await,
        Command::Recover(arguments) => arguments.run().await,
        Command::Backup(arguments) => arguments.run().await,
        Command::Snapshot(arguments) => arguments.run().await,
        Command::Secret(arguments) => arguments.run().await,
        Command::Invite(arguments) => arguments.run().await,
        Command::Login(arguments) => arguments.run().await,
        Command::Logout(arguments) => arguments.run(),
        Command::Whoami(arguments) => arguments.run().await,
        Command::Certificates(arguments) => arguments.run().await,
        Command::Renew(arguments) => arguments.run().await,
        Command::Revoke(arguments) => arguments.run().await,
        Command::Audit(arguments) => arguments.run().await,
        Command::Discover(arguments) => arguments.run().await,
        Command::Token(command) => command.run().await,
        Command::Usage(arguments) => arguments.run().await,
        Command::Quota(command) => command.run().await,
        Command::Vault(command) => command.run().await,
        Command::Call(arguments) => arguments.run().await,
        Command::Top(arguments) => arguments.run().await,
        Command::Ui(arguments) => arguments.run().await,
        Command::Topic(arguments) => arguments.run().await,
        Command::Mqtt(arguments) => arguments.run().await,
        Command::Task(arguments) => arguments.run().await,
        Command::Run(arguments) => Box::pin(arguments.run()).await,
        Command::Batch(arguments) => arguments.run().await,
        Command::Submit(arguments) => arguments.run().await,
        Command::Service(arguments) => arguments.run().await,
        Command::Schedule(arguments) => arguments.run().await,
        Command::Job(arguments) => arguments.run().await,
        #[cfg(feature = "process")]
        Command::Exec(arguments) => Box::pin(arguments.run()).await,
        #[cfg(feature = "files")]
        Command::Cp(arguments) => arguments.run().await,
        #[cfg(feature = "docker")]
        Command::Docker(arguments) => arguments.run().await,
        #[cfg(feature = "wasm")]
        Command::Class(arguments) => arguments.run().await,
        Command::Data(arguments) => arguments.run().await,
        #[cfg(feature = "kv")]
        Command::Kv(arguments) => arguments.run().await,
        Command::Agent(_)
        | Command::Init(_)
        | Command::Worker(_)
        | Command::Config(_)
        | Command::Completion(_)
        | Command::Version(_)
        | Command::Man(_) => Ok(()),
    }
}

fn runtime(builder: &mut Builder) -> Result<Runtime, Failure> {
    builder
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))
}
