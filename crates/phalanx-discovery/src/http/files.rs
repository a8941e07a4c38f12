//! Reads small files such as tokens, passwords and certificates.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::HttpError;

/// The maximum size of a token, password or certificate file: enough for a large CA bundle.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a small file completely. Such files are local and usually in memory, so the blocking read does not
/// delay other tasks.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, HttpError> {
    let fail = |reason: String| HttpError::File { path: path.display().to_string(), reason };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| fail(error.to_string()))?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| fail(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(fail(format!("the file is longer than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// Reads a secret from a file and trims surrounding white space. Errors never include the file's contents.
pub(crate) fn read_secret(path: &Path) -> Result<String, HttpError> {
    let fail = |reason: &str| HttpError::File { path: path.display().to_string(), reason: reason.to_owned() };
    let text = String::from_utf8(read_file(path)?).map_err(|_| fail("the file is not valid UTF-8"))?;
    match text.trim() {
        "" => Err(fail("the file is empty")),
        secret => Ok(secret.to_owned()),
    }
}
