//! The roots, CRLs and certificate that each file-based program has loaded. A program outlives its agent and its
//! datacenter.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    id::{KeyId, Serial},
    key::Der,
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{Usage, verify_path},
    },
};

use crate::{
    invariants::crl_model::LoadedCrls,
    workloads::{Credential, WorkloadRecord},
};

#[derive(Default)]
pub(crate) struct ProgramModel {
    /// The program on each agent's host.
    pub(crate) by_host: BTreeMap<String, Program>,
    /// The roots that the operator has revoked with `--force`.
    pub(crate) revoked_roots: BTreeSet<KeyId>,
    pub(crate) revoked_leaves: Vec<CertificateChain>,
    /// A certificate of the issuer that the operator has withdrawn.
    pub(crate) withdrawn_leaf: Option<CertificateChain>,
}

#[derive(Clone, Default)]
pub(crate) struct Program {
    pub(crate) enforces_crls: bool,
    /// Whether the program asks its agent to authorize each connection.
    pub(crate) authorizes: bool,
    /// Whether the agent denied [`ProgramModel::withdrawn_leaf`] in its latest response.
    pub(crate) denies_withdrawn_leaf: bool,
    pub(crate) hook_duration: Duration,
    pub(crate) is_hook_failing: bool,
    /// The time from which the program must be up to date. `None` while its agent, hook or datacenter has failed.
    pub(crate) healthy_from: Option<Timestamp>,
    /// Whether the operator has dismissed or removed the program's agent.
    pub(crate) is_dismissed: bool,
    /// Whether the operator has declared the program's host destroyed.
    pub(crate) is_gone: bool,
    pub(crate) written: Option<Arc<ProgramFiles>>,
    pub(crate) loaded: Option<Arc<ProgramFiles>>,
}

/// The contents of a program's certificate directory.
#[derive(Clone)]
pub(crate) struct ProgramFiles {
    pub(crate) chain: CertificateChain,
    pub(crate) roots: Vec<Der>,
    pub(crate) crls: Option<LoadedCrls>,
}

/// A leaf with the intermediate certificates that its holder presents.
#[derive(Clone)]
pub(crate) struct CertificateChain {
    pub(crate) leaf: Der,
    pub(crate) intermediates: Vec<Der>,
    pub(crate) serial: Serial,
    pub(crate) issuer: KeyId,
    pub(crate) root: KeyId,
    pub(crate) not_after: Timestamp,
}

/// The reason why a program rejects a certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerificationError {
    #[error("it has no path to root {0}: {1}")]
    NoPath(KeyId, String),
    #[error("it has not loaded the CRL of {0}")]
    MissingCrl(KeyId),
    #[error("a CRL lists the certificate")]
    Revoked,
}

impl CertificateChain {
    pub(crate) fn new(leaf: Der, intermediates: Vec<Der>) -> Self {
        let leaf_facts = CertificateFacts::read(leaf.as_bytes()).expect("failed to parse a leaf");
        let issuer_facts = CertificateFacts::read(intermediates[0].as_bytes()).expect("failed to parse an issuer");

        Self {
            leaf,
            intermediates,
            serial: leaf_facts.serial,
            issuer: leaf_facts.authority_key_id.expect("the leaf has no authority key identifier"),
            root: issuer_facts.authority_key_id.expect("the issuer has no authority key identifier"),
            not_after: leaf_facts.not_after,
        }
    }
}

impl ProgramFiles {
    /// Verifies a peer's certificate as a program with these files does.
    pub(crate) fn verify(&self, peer: &CertificateChain, now: Timestamp) -> Result<(), VerificationError> {
        let anchors: Vec<_> = self.roots.iter().map(Der::as_bytes).collect();
        let intermediates: Vec<_> = peer.intermediates.iter().map(Der::as_bytes).collect();
        verify_path(peer.leaf.as_bytes(), &intermediates, &anchors, now, Usage::Client)
            .map_err(|error| VerificationError::NoPath(peer.root, error.to_string()))?;

        let Some(crls) = &self.crls else { return Ok(()) };
        for signer in [peer.root, peer.issuer] {
            let serials = crls.get(&signer).ok_or(VerificationError::MissingCrl(signer))?;
            if serials.contains(&peer.serial) {
                return Err(VerificationError::Revoked);
            }
        }

        Ok(())
    }
}

impl ProgramModel {
    pub(crate) fn program(&mut self, host: &str) -> &mut Program {
        self.by_host.get_mut(host).expect("the host has no program")
    }

    pub(crate) fn is_withdrawn(&self, issuer: KeyId) -> bool {
        self.withdrawn_leaf.as_ref().is_some_and(|leaf| leaf.issuer == issuer)
    }

    /// Returns the host and the loaded files of each program that `select` accepts.
    pub(crate) fn loaded(&self, select: impl Fn(&Program) -> bool) -> Vec<(String, Arc<ProgramFiles>)> {
        let selected = self.by_host.iter().filter(|(_, program)| select(program));
        selected.filter_map(|(host, program)| Some((host.clone(), program.loaded.clone()?))).collect()
    }
}

/// Returns whether a certificate is unexpired, and the operator has neither revoked its issuer or its root, nor
/// withdrawn its issuer. A root that is removed without force does not count as revoked.
pub(super) fn is_valid(record: &WorkloadRecord, chain: &CertificateChain, now: Timestamp) -> bool {
    now < chain.not_after
        && !record.programs.revoked_roots.contains(&chain.root)
        && !record.programs.is_withdrawn(chain.issuer)
        && !record.stolen.credentials().contains(&Credential::Issuer(chain.issuer))
}
