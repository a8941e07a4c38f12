//! Opens the agent's audit log.

use phalanx_operator::AuditLog;

use crate::config::Settings;
use crate::exit::Failure;

/// Name of the audit log's subdirectory in the data directory.
const DIRECTORY: &str = "audit";

pub(super) fn open(settings: &Settings) -> Result<AuditLog, Failure> {
    let Some(directory) = settings.data_dir.as_ref().map(|directory| directory.join(DIRECTORY)) else {
        return Ok(AuditLog::default());
    };
    if !settings.is_audit_required {
        return Ok(AuditLog::in_folder(directory));
    }
    AuditLog::required_in_folder(&directory).map_err(|error| {
        let requirement = "audit = \"must\" requires a writable audit log";
        Failure::failed(format!(
            "cannot open the audit log in {}: {error}; {requirement}",
            directory.display()
        ))
    })
}
