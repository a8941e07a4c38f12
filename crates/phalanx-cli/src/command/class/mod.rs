//! `phalanx class`: deploys WebAssembly modules to running workers. The CLI signs each module, and the worker
//! verifies the signature.

mod call;
mod key;

use clap::{Args, Subcommand};
use phalanx::NodeId;
use phalanx_drivers::wasm::{Signer, WasmClient};
use phalanx_operator::api::Text;
use phalanx_operator::api::wasm::{
    ListModules, ModuleDefault, ModuleVersion, ModuleView, RemoveModule, RollBackModule, SwitchModule,
};

use crate::credential::SecretText;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{FormatArguments, Table, print_table};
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
    file: LocalPath,
    /// Name of the new version
    #[arg(long)]
    version: String,
    /// Private key file created by `class keygen`
    #[arg(long, value_name = "PATH")]
    key: LocalPath,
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

impl List {
    async fn run(self) -> Result<(), Failure> {
        let modules = self.target.invoke(ListModules { node: Text(self.node) }).await?;
        self.format.print(&modules, |modules| print_table(&table(modules)))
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
        let client = WasmClient::new(self.target.calls().await?.worker(&self.node));
        self.format.print(&ModuleVersion::from(client.push(&signed).await?), |pushed| {
            errln!("{}: {} {}, {}, verified", self.node, self.module, pushed.version, Size(pushed.bytes));
            Ok(())
        })
    }
}

impl Version {
    async fn switch(self) -> Result<(), Failure> {
        let request =
            SwitchModule { node: Text(self.node.clone()), module: self.module, version: self.version };
        print_default(&self.node, &self.target.invoke(request).await?, self.format)
    }

    async fn remove(self) -> Result<(), Failure> {
        let request = RemoveModule { node: Text(self.node), module: self.module, version: self.version };
        self.format.done(&self.target.invoke(request).await?)
    }
}

impl RollBack {
    async fn run(self) -> Result<(), Failure> {
        let request = RollBackModule { node: Text(self.node.clone()), module: self.module, from: self.from };
        print_default(&self.node, &self.target.invoke(request).await?, self.format)
    }
}

/// Prints which version of a module is now the default.
fn print_default(node: &NodeId, default: &ModuleDefault, format: FormatArguments) -> Result<(), Failure> {
    format.print(default, |ModuleDefault { module, default }| {
        errln!("{node}: the default version of {module} is now {default}");
        Ok(())
    })
}

fn table(modules: &[ModuleView]) -> Table {
    let mut table = Table::new(&["MODULE", "VERSION", "DEFAULT", "SIZE", "SIGNER", "RUNNING", "BLAKE3"])
        .key_columns(&["MODULE", "VERSION", "DEFAULT"]);
    for module in modules {
        for version in &module.versions {
            let is_default = module.default.as_ref() == Some(&version.version);
            table.row([
                module.module.clone(),
                version.version.clone(),
                if is_default { "yes".to_owned() } else { String::new() },
                Size(version.bytes).to_string(),
                version.signer.clone(),
                version.running.to_string(),
                version.blake3[..16].to_owned(),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::wasm::{ModuleInfo, VersionInfo};
    use serde_json::json;

    use super::*;
    use crate::output::samples::received;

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
        let modules = received(&[ModuleView::from(known)]);
        insta::assert_snapshot!(format!("{}\n{:#}", table(&modules).render(false), json!(modules[0])));
        insta::assert_snapshot!(table(&modules).at_widths());
    }
}
