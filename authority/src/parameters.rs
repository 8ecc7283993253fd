//! Process-wide internal parameters. They are not operator settings: the `carrack` binary always uses
//! [`Parameters::DEFAULT`]. The simulator installs smaller bounds, so that a short run reaches them, and signature
//! verifiers that cache their results.

use std::{sync::OnceLock, time::Duration};

use rustls_pki_types::SignatureVerificationAlgorithm;

use crate::x509::signature;

/// Signature verifiers, one for each algorithm.
pub type Verifiers = &'static [&'static dyn SignatureVerificationAlgorithm];

/// Internal limits and hooks. All servers in a federation must use the same values, because the state machine reads
/// some of them.
#[derive(Clone, Copy, Debug)]
pub struct Parameters {
    /// The maximum number of records in one change that the primary sends to a secondary.
    pub records_per_change: usize,
    /// The number of changed records that the primary remembers for each replicated table. A secondary that misses more
    /// rereads the table.
    pub remembered_changes: usize,
    /// How long expired records are kept after cluster time jumps by more than [`crate::cluster::clock::AHEAD_MAX`].
    /// It gives a time service or an operator time to correct the clocks.
    pub clock_jump_grace: Duration,
    /// How long an agent counts as live after its stream closes. The agent keeps serving its last trust bundle
    /// meanwhile.
    pub disconnected_agent_grace: Duration,
    /// The maximum size of the payload in a storage envelope.
    pub envelope_payload_bytes: usize,
    /// The verifiers for the signatures of certificates and CSRs.
    pub signature_verifiers: Verifiers,
    /// Whether an operator's files are accessed on worker threads, which the simulator cannot schedule.
    pub uses_file_workers: bool,
}

/// The parameters of this process were already read or installed.
#[derive(Debug, thiserror::Error)]
#[error("the process-wide internal limits cannot be set, because they have already been set or read")]
pub struct AlreadyInUse;

static CURRENT: OnceLock<Parameters> = OnceLock::new();

impl Parameters {
    /// The production values.
    pub const DEFAULT: Self = Self {
        records_per_change: 512,
        remembered_changes: 16_384,
        clock_jump_grace: Duration::from_secs(3600),
        disconnected_agent_grace: Duration::from_secs(60),
        envelope_payload_bytes: 16 << 20,
        signature_verifiers: signature::ALL,
        uses_file_workers: true,
    };

    /// Returns the parameters of this process. They cannot change after the first call.
    pub fn current() -> &'static Self {
        CURRENT.get_or_init(|| Self::DEFAULT)
    }

    /// Replaces the defaults. It must be called before the first call of [`Self::current`].
    pub fn install(parameters: Self) -> Result<(), AlreadyInUse> {
        CURRENT.set(parameters).map_err(|_| AlreadyInUse)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_cannot_change_after_their_first_use() {
        assert_eq!(Parameters::current().records_per_change, 512);
        assert!(Parameters::install(Parameters { records_per_change: 1, ..Parameters::DEFAULT }).is_err());
        assert_eq!(Parameters::current().records_per_change, 512);
    }
}
