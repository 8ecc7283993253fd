//! Invariant: connected programs with timely reload hooks accept each other's unrevoked certificates at all times, even
//! during the response to a compromise. Each side uses only the roots, CRLs and certificate that it has loaded.
//!
//! A withdrawal without force also spares the programs of disconnected agents, unless their host is dismissed as gone.

use carrack_authority::id::KeyId;

use super::program_model::is_valid;
use crate::world::shared::RunContext;

pub(crate) const NAME: &str = "healthy_programs_connect";

/// Checks every pair of healthy programs. Call it after each reload, so that even a brief outage is detected.
pub(crate) fn check(shared: &RunContext) {
    let now = shared.clock.now();
    let record = shared.workload_record();
    let healthy = record.programs.loaded(|program| program.healthy_from.is_some_and(|from| from <= now));

    for (holder, presented) in healthy.iter().filter(|(_, files)| is_valid(&record, &files.chain, now)) {
        for (verifier, files) in &healthy {
            shared.counts().handshakes += 1;
            if let Err(error) = files.verify(&presented.chain, now) {
                shared.violate(NAME, format!("the program on {verifier} rejects the certificate of {holder}: {error}"));
            }
        }
    }
}

/// Checks an issuer that was just withdrawn without force. `authorize` denies its certificates from now on.
pub(crate) fn check_withdrawal(shared: &RunContext, issuer: KeyId) {
    let protected = shared.workload_record().programs.loaded(|program| !program.is_hook_failing && !program.is_gone);

    for (host, files) in protected {
        if files.chain.issuer == issuer {
            shared.violate(NAME, format!("the program on {host} still has a leaf of the withdrawn issuer {issuer}"));
        }
    }
}
