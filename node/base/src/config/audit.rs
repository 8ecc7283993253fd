//! The settings of the audit log.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use super::{read::Reader, size};

/// The lower bound fits several of the largest records. The upper bound limits the number of files.
const SIZE_RANGE: RangeInclusive<u64> = 1 << 20..=64 << 30;

/// The settings of a server's audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditSettings {
    pub is_disabled: bool,
    /// The limit on the total size of the files, in bytes.
    pub size_max: u64,
    /// The age below which the deletion of a record is a problem.
    pub min_age: Duration,
    /// Whether an operation is refused if its record cannot be written first.
    pub blocks_on_failure: bool,
    pub copies_to_stdout: bool,
    /// The datagram socket of a syslog daemon that receives a copy of each record.
    pub syslog: Option<PathBuf>,
}

impl AuditSettings {
    pub(super) fn read(reader: &mut Reader) -> Option<Self> {
        let is_disabled = reader.switch("audit.disabled");
        let copies_to_stdout = reader.switch("audit.stdout");

        let remedy = format!(
            "use a size from {} to {}, such as 256MiB",
            size::format(*SIZE_RANGE.start()),
            size::format(*SIZE_RANGE.end())
        );
        let size_max = reader.read("audit.size_max", &remedy, |text| match size::parse(text) {
            Ok(bytes) if SIZE_RANGE.contains(&bytes) => Ok(bytes),
            Ok(_) => Err("the size is out of range".to_owned()),
            Err(error) => Err(error.to_string()),
        });
        let min_age = reader.duration("audit.min_age");

        let blocks_on_failure = reader.read("audit.on_failure", "use continue or block", |text| match text {
            "continue" => Ok(false),
            "block" => Ok(true),
            _ => Err("the value is unknown"),
        });
        let syslog = reader.read("audit.syslog", "use off, or a socket such as /dev/log", |text| match text {
            "off" => Ok(None),
            path if path.starts_with('/') => Ok(Some(PathBuf::from(path))),
            _ => Err("the value is not an absolute path"),
        });

        let settings = Self {
            is_disabled: is_disabled?,
            size_max: size_max?,
            min_age: min_age?,
            blocks_on_failure: blocks_on_failure?,
            copies_to_stdout: copies_to_stdout?,
            syslog: syslog?,
        };

        if settings.is_disabled
            && (settings.blocks_on_failure || settings.copies_to_stdout || settings.syslog.is_some())
        {
            let reason = "audit.on_failure, audit.stdout and audit.syslog need the audit log";
            reader.add_problem("audit.disabled", reason, "enable the audit log, or remove those settings");
        }
        Some(settings)
    }
}
