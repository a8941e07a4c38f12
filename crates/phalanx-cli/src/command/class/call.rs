//! `phalanx class call`: calls a function of a WebAssembly module.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::Text;
use phalanx_operator::api::wasm::{CallModule, INPUT_BYTES_MAX};

use crate::command::input::read_payload;
use crate::exit::Failure;
use crate::output::{FormatArguments, RawArguments, print_value};
use crate::target::Target;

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
        let input = read_payload(self.input, INPUT_BYTES_MAX as u64)?
            .map_err(|message| Failure::failed(format!("{message} for a call: send it as a file instead")))?;
        let Self { node, module, function, version, .. } = self;
        let cx = self.target.context().await?.with_body(input);
        let output = cx.invoke(CallModule { node: Text(node), module, function, version }).await?;
        self.format.print(&output, |output| print_value(&output.raw, self.raw))
    }
}
