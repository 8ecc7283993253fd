//! Invariant: a file-based program stops accepting leaves that are forged with a revoked root's key, even if its own
//! certificate cannot be renewed. Source: docs/guides/programs.md.

use carrack_authority::id::KeyId;

use crate::{workloads::Credential, world::shared::RunContext};

pub(crate) const NAME: &str = "programs_drop_revoked_roots";

/// Presents a forged leaf to every program, and describes the first program that accepts it.
pub(crate) fn check(shared: &RunContext, root: KeyId) -> Result<(), String> {
    let now = shared.clock.now();
    let mut record = shared.workload_record();
    let forgery = record.presentation(Credential::Root(root), now).ok_or("the attacker cannot forge a leaf")?;

    for (host, files) in record.programs.loaded(|_| true) {
        let anchors: Vec<_> = files.roots.iter().collect();
        if forgery.verifies(&anchors, now) {
            return Err(format!("the program on {host} accepts a leaf that is forged with the revoked root {root}"));
        }
    }

    Ok(())
}
