//! Process hardening, applied first at startup. Process memory contains private keys, so it must not be written to core
//! dumps or be readable by other processes of the same user.

use rustix::{
    io::Errno,
    process::{Resource, Rlimit, setrlimit},
};

use crate::{log::warn, os, system::SystemEntropy};

/// Disables core dumps and marks the process as not dumpable, which also blocks debuggers run by the same user. If
/// either step fails, logs a warning and continues. Also seeds the random number generator, before any connection.
pub fn harden_process() {
    SystemEntropy::seed();

    let measures: [(&str, Result<(), Errno>); 2] = [
        ("disable core dumps", setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })),
        ("block memory access by other processes", os::deny_debuggers()),
    ];
    for (measure, outcome) in measures {
        if let Err(error) = outcome {
            warn!(measure, %error, "cannot apply a hardening measure that protects private keys in memory; continuing without it");
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::{DumpableBehavior, dumpable_behavior, getrlimit};

    use super::*;

    #[test]
    fn a_hardened_process_leaves_no_core_dump_and_is_not_dumpable() {
        harden_process();
        assert_eq!(getrlimit(Resource::Core).current, Some(0));
        assert_eq!(dumpable_behavior(), Ok(DumpableBehavior::NotDumpable));
    }
}
