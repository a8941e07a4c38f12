//! Reads a batch file: TOML or JSON whose keys are the flags of `phalanx batch run`. Every error names its line.

use phalanx_base::saved_text;
use phalanx_batch::BatchError;

use super::error::FormError;
use super::keys::{BatchForm, read};
use crate::error::invalid;
use crate::text::{Size, file_table, locate_errors};

/// The size limit of a batch file. Long lists of items belong in a file of their own.
pub(crate) const BATCH_FILE_BYTES_MAX: usize = 1 << 20;

/// The name and the text of a batch file, for locating errors.
#[derive(Debug, Clone)]
pub(crate) struct BatchFile {
    source: String,
    text: String,
}

impl BatchFile {
    /// Parses a batch file in any encoding that editors save. `source` names the file in errors, and `params` overrides
    /// its parameters.
    ///
    /// # Errors
    /// Returns a usage error with one line for each invalid key or value. [`BatchForm::plan`] checks the rest.
    pub(crate) fn parse(
        source: &str,
        bytes: &[u8],
        params: &[(String, String)],
    ) -> Result<(BatchForm, Self), BatchError> {
        if bytes.len() > BATCH_FILE_BYTES_MAX {
            let limit = Size(BATCH_FILE_BYTES_MAX as u64);
            return Err(invalid(format!(
                "{source}: a batch file may have at most {limit}: move its items to a file for `lines` or `csv`"
            )));
        }
        let text = saved_text(bytes).map_err(|error| invalid(format!("{source}: {error}")))?;
        let mut table =
            file_table(&text).map_err(|(line, message)| invalid(format!("{source}:{line}: {message}")))?;
        let params = super::params::apply(&mut table, &text, params)
            .map_err(|error| invalid(locate_errors(source, &text, &[error])))?;
        let (form, errors) = read(table, false);
        let form = BatchForm { params, ..form };
        match errors.is_empty() {
            true => Ok((form, Self { source: source.to_owned(), text: String::from(&*text) })),
            false => Err(invalid(locate_errors(source, &text, &errors))),
        }
    }

    /// Returns the usage error with the file's name and the line of the key, or else of its table.
    #[must_use]
    pub(crate) fn locate(&self, error: &FormError) -> BatchError {
        invalid(locate_errors(&self.source, &self.text, &[error.to_string()]))
    }
}
