//! Invariant: connected programs with timely reload hooks accept each other's unrevoked certificates at all times, even
//! during the response to a compromise. Each side uses only the roots, CRLs and certificate that it has loaded.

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
