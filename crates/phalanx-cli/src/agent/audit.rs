//! Opens the agent's audit log.

use phalanx_operator::AuditLog;

use crate::config::Settings;
use crate::exit::Failure;

/// Name of the audit log's subdirectory in the data directory.
const FOLDER: &str = "audit";

pub(super) fn open(settings: &Settings) -> Result<AuditLog, Failure> {
    let Some(folder) = settings.data_folder.as_ref().map(|folder| folder.join(FOLDER)) else {
        return Ok(AuditLog::default());
    };
    if !settings.audit_is_must {
        return Ok(AuditLog::in_folder(folder));
    }
    AuditLog::required_in_folder(&folder).map_err(|error| {
        let words = "audit = \"must\" requires a writable audit log";
        Failure::failed(format!("cannot open the audit log in {}: {error}; {words}", folder.display()))
    })
}
