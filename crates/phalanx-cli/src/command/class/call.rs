//! `phalanx class call`: calls a function of a WebAssembly module.

use clap::Args;
use phalanx::NodeId;
use phalanx_drivers::wasm::Entry;
use serde_json::json;

use super::client;
use crate::command::input::read_payload;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, RawArguments, json as forms, print_json, print_value};
use crate::target::Target;

/// Size limit of a function's input, which must fit in one message.
const INPUT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Args)]
#[command(after_help = "Prints the function's return value. The function runs at most once.
Example: phalanx class call camera-7 greet run hello")]
pub(super) struct Call {
    /// Name of the worker
    node: NodeId,
    /// Name of the module
    module: String,
    /// Name of the exported function
    function: String,
    /// Input text for the function, or - to read from standard input
    #[arg(default_value = "", hide_default_value = true)]
    input: String,
    /// Call this version instead of the default one
    #[arg(long)]
    version: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
}

impl Call {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let input = read_payload(self.input, INPUT_BYTES_MAX)?
            .map_err(|message| Failure::failed(format!("{message} for a call: send it as a file instead")))?;
        let mut entry = Entry::new(&self.module, &self.function);
        entry.version = self.version;
        let returned = client(&self.target, &self.node).await?.call(entry, input).await?;
        match self.format.output {
            Format::Json => print_json(&json!({
                "version": returned.version,
                "output": std::str::from_utf8(&returned.output).ok(),
                "output_hex": forms::hex(&returned.output),
                "fuel": returned.fuel,
            })),
            Format::Table => print_value(&returned.output, self.raw),
        }
    }
}
