//! What a process asks of the system before anything else: that its memory, which holds keys, ends in no core dump and in no other
//! process of the same user.

use rustix::{
    io::Errno,
    process::{Resource, Rlimit, setrlimit},
};

use crate::{log::warn, os};

/// Turns core dumps off and makes the process not dumpable, which also shuts out debuggers of the same user. Where the
/// system refuses, the server starts all the same and says so.
pub fn harden_process() {
    let measures: [(&str, Result<(), Errno>); 2] = [
        ("core dumps off", setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })),
        ("memory closed to other processes", os::deny_debuggers()),
    ];
    for (measure, outcome) in measures {
        if let Err(error) = outcome {
            warn!(measure, %error, "the system refused a protection of the keys in memory; the server goes on without it");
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
