//! Reads the PEM files of TLS listeners.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use zeroize::Zeroizing;

use crate::exit::Failure;

/// Size limit of a PEM file, enough for thousands of certificates.
const PEM_BYTES_MAX: u64 = 4 << 20;

/// The file mode bit that makes a file world-readable.
const OTHERS_READ: u32 = 0o004;

/// Like [`read`], for a private key. Warns if other users can read it.
pub(super) fn read_key(key: &str, path: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let pem = Zeroizing::new(read(key, path)?);
    if std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & OTHERS_READ != 0) {
        tracing::warn!("{key}: {} is world-readable: run chmod 600 on it", path.display());
    }
    Ok(pem)
}

/// Reads and normalizes a PEM file. `key` is the configuration key to name in errors.
pub(super) fn read(key: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    let invalid = |message: &dyn Display| Failure::usage(format!("{key}: {}: {message}", path.display()));
    let mut bytes = Zeroizing::new(Vec::new());
    let file = File::open(path).map_err(|error| invalid(&error))?;
    file.take(PEM_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| invalid(&error))?;
    if bytes.len() as u64 > PEM_BYTES_MAX {
        return Err(invalid(&"too large for a PEM file"));
    }
    let pem = normalize_pem(&bytes);
    if !pem.starts_with(b"-----BEGIN ") && !pem.windows(12).any(|bytes| bytes == b"\n-----BEGIN ") {
        return Err(invalid(&"not a PEM file (no -----BEGIN line): convert it with openssl"));
    }
    Ok(pem)
}

/// Normalizes PEM text that an editor, a mail client or Windows has altered. Returns UTF-8 without a byte
/// order mark, indentation or blank lines.
fn normalize_pem(bytes: &[u8]) -> Vec<u8> {
    let wide = |unit: fn([u8; 2]) -> u16, bytes: &[u8]| {
        let units = bytes.as_chunks().0.iter().map(|pair| unit(*pair));
        let letters = char::decode_utf16(units).map(|letter| letter.unwrap_or(char::REPLACEMENT_CHARACTER));
        Zeroizing::new(letters.collect::<String>().into_bytes())
    };
    let bytes = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => wide(u16::from_be_bytes, rest),
        [0xef, 0xbb, 0xbf, rest @ ..] => Zeroizing::new(rest.to_vec()),
        bytes => Zeroizing::new(bytes.to_vec()),
    };
    let lines = bytes.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii);
    lines.filter(|line| !line.is_empty()).flat_map(|line| [line, b"\n"].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_is_normalized_from_any_encoding() {
        const PEM: &str = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
        let windows = PEM.replace('\n', "\r\n");
        let wide = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}".encode_utf16().chain(windows.encode_utf16()).flat_map(unit).collect()
        };
        let saved: [Vec<u8>; 5] = [
            format!("\u{feff}{windows}").into_bytes(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
            PEM.replace('\n', "\n    ").into_bytes(),
            PEM.into(),
        ];
        for saved in saved {
            assert_eq!(normalize_pem(&saved), PEM.as_bytes(), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn non_pem_file_error_names_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("c.der");
        std::fs::write(&path, [0x30, 0x82]).unwrap();
        let message = read("mqtt-certificate", &path).unwrap_err().to_string();
        assert!(message.starts_with("mqtt-certificate: ") && message.contains("openssl"), "{message}");
        std::fs::write(&path, "Subject: CN=a\n-----BEGIN CERTIFICATE-----\n").unwrap();
        assert!(read("mqtt-certificate", &path).is_ok(), "openssl writes text before the PEM block");
    }
}
