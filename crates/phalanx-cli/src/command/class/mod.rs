//! `phalanx class`: deploys WebAssembly modules to running workers. The CLI signs each module, and the worker
//! verifies the signature.

mod call;
mod key;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use phalanx::NodeId;
use phalanx_drivers::wasm::{ModuleInfo, Signer, VersionInfo, WasmClient};
use serde_json::{Value, json};

use crate::credential::SecretText;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, print_json, print_table};
use crate::size::Size;
use crate::target::Target;

/// Size limit of a module file, which is the most that any worker can accept.
const MODULE_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Args)]
#[command(after_help = "\
The worker's configuration must list the signing key: drivers.wasm.signers = [\"NAME=KEY\"].
Example: phalanx class keygen build.key
         phalanx class push camera-7 greet greet.wasm --version 1 --key build.key && phalanx class call \
camera-7 greet run hello")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the modules on a worker
    Ls(List),
    /// Sign a module and upload it to a worker. The first version becomes the default; use `class switch` to
    /// change it
    Push(Push),
    /// Set the default version of a module
    Switch(Version),
    /// Revert a module to its previous default version
    Rollback(RollBack),
    /// Remove a version of a module
    Rm(Version),
    /// Call a function of a module
    Call(call::Call),
    /// Generate a signing key: write the private key to a file and print the public key
    Keygen(key::Keygen),
}

#[derive(Debug, Args)]
struct List {
    /// Name of the worker
    node: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
struct Push {
    /// Name of the worker
    node: NodeId,
    /// Name of the module
    module: String,
    /// Path of the WebAssembly file
    file: PathBuf,
    /// Name of the new version
    #[arg(long)]
    version: String,
    /// Private key file created by `class keygen`
    #[arg(long, value_name = "PATH")]
    key: PathBuf,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// A version of a module on a worker
#[derive(Debug, Args)]
struct Version {
    /// Name of the worker
    node: NodeId,
    /// Name of the module
    module: String,
    /// Name of the version
    version: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
struct RollBack {
    /// Name of the worker
    node: NodeId,
    /// Name of the module
    module: String,
    /// Only roll back if this version is the current default, which makes the command safe to repeat
    #[arg(long, value_name = "VERSION")]
    from: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Ls(list) => list.run().await,
            Command::Push(push) => push.run().await,
            Command::Switch(version) => version.switch().await,
            Command::Rollback(back) => back.run().await,
            Command::Rm(version) => version.remove().await,
            Command::Call(call) => call.run().await,
            Command::Keygen(keygen) => keygen.run(),
        }
    }
}

async fn client(target: &Target, node: &NodeId) -> Result<WasmClient, Failure> {
    Ok(WasmClient::new(target.calls().await?.worker(node)))
}

impl List {
    async fn run(self) -> Result<(), Failure> {
        let modules = client(&self.target, &self.node).await?.list().await?;
        match self.format.output {
            Format::Json => print_json(&modules.iter().map(module).collect()),
            Format::Table => print_table(&table(&modules)),
        }
    }
}

impl Push {
    async fn run(self) -> Result<(), Failure> {
        let read_error = |error: std::io::Error| Failure::usage(format!("{}: {error}", self.file.display()));
        let length = std::fs::metadata(&self.file).map_err(read_error)?.len();
        if length > MODULE_BYTES_MAX {
            let message = format!(
                "{}: the module is {}, which is more than any worker accepts",
                self.file.display(),
                Size(length)
            );
            return Err(Failure::usage(message));
        }
        let bytes = std::fs::read(&self.file).map_err(read_error)?;
        let text = SecretText::from_file(&self.key)?;
        if let Some(warning) = &text.warning {
            errln!("phalanx: {warning}");
        }
        let signer = Signer::from_seed(&*text.seed()?);
        let signed = signer.sign(&self.module, &self.version, bytes).map_err(Failure::usage)?;
        let pushed = client(&self.target, &self.node).await?.push(&signed).await?;
        match self.format.output {
            Format::Json => print_json(&version(&pushed)),
            Format::Table => {
                errln!("{}: {} {}, {}, verified", self.node, self.module, pushed.version, Size(pushed.bytes));
                Ok(())
            }
        }
    }
}

impl Version {
    async fn switch(self) -> Result<(), Failure> {
        client(&self.target, &self.node).await?.switch(&self.module, &self.version).await?;
        print_default(&self.node, &self.module, &self.version, self.format.output)
    }

    async fn remove(self) -> Result<(), Failure> {
        client(&self.target, &self.node).await?.remove(&self.module, &self.version).await?;
        match self.format.output {
            Format::Json => {
                print_json(&json!({"module": self.module, "version": self.version, "removed": true}))
            }
            Format::Table => Ok(()),
        }
    }
}

impl RollBack {
    async fn run(self) -> Result<(), Failure> {
        let client = client(&self.target, &self.node).await?;
        let from = match self.from {
            Some(from) => from,
            None => {
                let modules = client.list().await?;
                let known = modules.iter().find(|known| known.module == self.module);
                let present = known.and_then(|known| known.defaults.last().cloned());
                present.ok_or_else(|| {
                    Failure::new(Exit::NotFound, format!("{} has no module {}", self.node, self.module))
                })?
            }
        };
        let version = client.roll_back(&self.module, &from).await?;
        print_default(&self.node, &self.module, &version, self.format.output)
    }
}

/// Prints which version of a module is now the default.
fn print_default(node: &NodeId, module: &str, version: &str, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(&json!({"module": module, "default": version})),
        Format::Table => {
            errln!("{node}: the default version of {module} is now {version}");
            Ok(())
        }
    }
}

fn hash(version: &VersionInfo) -> String {
    version.blake3.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn version(version: &VersionInfo) -> Value {
    json!({
        "version": version.version,
        "bytes": version.bytes,
        "blake3": hash(version),
        "signer": version.signer,
        "running": version.running,
    })
}

fn module(module: &ModuleInfo) -> Value {
    json!({
        "module": module.module,
        "default": module.defaults.last(),
        "defaults": module.defaults,
        "versions": module.versions.iter().map(version).collect::<Vec<_>>(),
    })
}

fn table(modules: &[ModuleInfo]) -> Table {
    let mut table = Table::new(&["MODULE", "VERSION", "DEFAULT", "SIZE", "SIGNER", "RUNNING", "BLAKE3"])
        .key_columns(&["MODULE", "VERSION", "DEFAULT"]);
    for module in modules {
        for version in &module.versions {
            let is_default = module.defaults.last() == Some(&version.version);
            table.row([
                module.module.clone(),
                version.version.clone(),
                if is_default { "yes".to_owned() } else { String::new() },
                Size(version.bytes).to_string(),
                version.signer.clone(),
                version.running.to_string(),
                hash(version)[..16].to_owned(),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_listed_with_their_versions() {
        let version = |name: &str| VersionInfo {
            version: name.to_owned(),
            blake3: [0xab; 32],
            bytes: 2_048,
            signer: "build".to_owned(),
            running: 1,
        };
        let known = ModuleInfo {
            module: "greet".to_owned(),
            defaults: vec!["1".to_owned(), "2".to_owned()],
            versions: vec![version("1"), version("2")],
        };
        insta::assert_snapshot!(format!(
            "{}\n{:#}",
            table(std::slice::from_ref(&known)).render(false),
            module(&known)
        ));
        insta::assert_snapshot!(table(std::slice::from_ref(&known)).at_widths());
    }
}
