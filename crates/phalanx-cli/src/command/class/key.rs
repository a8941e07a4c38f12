//! `phalanx class keygen`: generates a key for signing modules.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use clap::Args;
use phalanx::SystemEntropy;
use phalanx_drivers::wasm::Signer;
use serde_json::json;
use zeroize::Zeroizing;

use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{Format, FormatArguments, print, print_json};

/// File mode of a private key: accessible to its owner only.
const MODE: u32 = 0o600;

#[derive(Debug, Args)]
#[command(after_help = "\
A worker accepts modules signed with this key if drivers.wasm.signers lists the public key.
Example: phalanx class keygen build.key")]
pub(super) struct Keygen {
    /// File to write the private key to; must not exist yet
    file: LocalPath,
    #[command(flatten)]
    format: FormatArguments,
}

impl Keygen {
    pub(super) fn run(self) -> Result<(), Failure> {
        let write_error =
            |error: std::io::Error| Failure::failed(format!("{}: {error}", self.file.display()));
        let (signer, seed) = Signer::generate(&SystemEntropy::new());
        let seed = Zeroizing::new(seed);
        let mut text = Zeroizing::new(String::with_capacity(2 * seed.len() + 1));
        for byte in seed.iter() {
            let digit = |nibble: u8| char::from_digit(nibble.into(), 16).unwrap_or_default();
            text.extend([digit(byte >> 4), digit(byte & 0xf)]);
        }
        text.push('\n');
        let opened = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&self.file);
        opened.and_then(|mut file| file.write_all(text.as_bytes())).map_err(write_error)?;
        match self.format.output {
            Format::Json => print_json(&json!({"key": signer.key().to_string()})),
            Format::Table => print(&format!("{}\n", signer.key())),
        }
    }
}
