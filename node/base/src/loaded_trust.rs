//! Tracks which roots and leaves the file-based programs of one process have loaded. The agent and `carrack leaf get
//! --renew` report this to the servers, so that a change of roots waits for the reload hooks.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    id::KeyId,
    key::Der,
    roots::party::{LoadedTrust, REPORTED_ISSUERS_MAX, REPORTED_ROOTS_MAX},
    x509::CertificateFacts,
};
use tokio::sync::watch;

/// The roots and the issuer in one version of a program's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramTrust {
    roots: BTreeSet<KeyId>,
    leaf_root: Option<KeyId>,
    leaf_issuer: Option<KeyId>,
}

impl ProgramTrust {
    /// Reads the IDs from a trust bundle and from a leaf's chain, which starts with the issuer. A damaged certificate
    /// is skipped, because the program cannot use it either.
    pub fn read(roots: &[Der], chain: &[Der]) -> Self {
        let read_facts = |certificate: &Der| CertificateFacts::read(certificate.as_bytes()).ok();
        let issuer = chain.first().and_then(read_facts);

        Self {
            roots: roots.iter().filter_map(read_facts).map(|root| root.key_id.unwrap_or(root.public_key.id)).collect(),
            leaf_root: issuer.as_ref().and_then(|issuer| issuer.authority_key_id),
            leaf_issuer: issuer.map(|issuer| issuer.public_key.id),
        }
    }
}

/// Until its reload has finished, a program may use either version of its files.
struct Versions {
    loaded: Option<ProgramTrust>,
    written: Option<ProgramTrust>,
    /// Whether `loaded` is only assumed, from the files of an earlier run.
    is_assumed: bool,
}

#[derive(Default)]
struct Registry {
    programs: BTreeMap<u64, Versions>,
    next_key: u64,
}

/// The file-based programs of one process. Clones share their state.
#[derive(Clone, Default)]
pub struct Programs(watch::Sender<Registry>);

impl Programs {
    /// Adds a program until the result is dropped. `on_disk` describes the files from an earlier run.
    pub fn register(&self, on_disk: Option<ProgramTrust>) -> Program {
        let mut key = 0;

        self.0.send_modify(|registry| {
            key = registry.next_key;
            registry.next_key += 1;
            registry.programs.insert(key, Versions { is_assumed: on_disk.is_some(), loaded: on_disk, written: None });
        });
        Program { programs: self.clone(), key }
    }

    /// Combines the trust of all programs with the process's `own`. Returns `None` if neither exists.
    pub fn combined_with(&self, own: Option<LoadedTrust>) -> Option<LoadedTrust> {
        let registry = self.0.borrow();
        let mut combined = own;

        for version in registry.programs.values().flat_map(|program| program.loaded.iter().chain(&program.written)) {
            let trust = combined.get_or_insert_with(|| LoadedTrust::from_roots(version.roots.clone()));

            trust.trusted_by_all.retain(|root| version.roots.contains(root));
            extend_bounded(&mut trust.trusted_by_any, &version.roots);
            extend_bounded(&mut trust.presented, &version.leaf_root);
        }
        combined
    }

    /// Returns the issuers of the leaves that the programs may present.
    pub fn presented_issuers(&self) -> BTreeSet<KeyId> {
        let registry = self.0.borrow();
        let versions = registry.programs.values().flat_map(|program| program.loaded.iter().chain(&program.written));

        let issuers: BTreeSet<KeyId> = versions.filter_map(|version| version.leaf_issuer).collect();
        issuers.into_iter().take(REPORTED_ISSUERS_MAX).collect()
    }

    /// Returns whether a program with files from an earlier run has not reloaded since. It may never have loaded them.
    pub fn awaits_first_reload(&self) -> bool {
        self.0.borrow().programs.values().any(|program| program.is_assumed)
    }

    /// Returns a future that completes at the first change after this call.
    pub fn next_change(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.0.subscribe();

        async move {
            // An error means that the process is stopping, which is a change too.
            let _ = changes.changed().await;
        }
    }
}

/// The servers would reject the whole report if one set were too large.
fn extend_bounded<'a>(set: &mut BTreeSet<KeyId>, roots: impl IntoIterator<Item = &'a KeyId>) {
    for root in roots {
        if set.len() < REPORTED_ROOTS_MAX {
            set.insert(*root);
        }
    }
}

/// One program's entry in [`Programs`].
pub struct Program {
    programs: Programs,
    key: u64,
}

impl Program {
    pub fn record_written(&self, trust: ProgramTrust) {
        self.modify(|versions| {
            // A program that starts now reads these files, even if the first reload hook fails.
            versions.loaded.get_or_insert_with(|| trust.clone());
            versions.written = Some(trust);
        });
    }

    pub fn record_loaded(&self, trust: ProgramTrust) {
        self.modify(|versions| {
            versions.loaded = Some(trust);
            versions.is_assumed = false;
        });
    }

    /// Returns the version that a reload would load now.
    pub fn written(&self) -> Option<ProgramTrust> {
        self.programs.0.borrow().programs.get(&self.key)?.written.clone()
    }

    fn modify(&self, change: impl FnOnce(&mut Versions)) {
        self.programs
            .0
            .send_modify(|registry| change(registry.programs.get_mut(&self.key).expect("only `drop` removes it")));
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.programs.0.send_modify(|registry| {
            registry.programs.remove(&self.key);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: KeyId = KeyId([1; 20]);
    const NEW: KeyId = KeyId([2; 20]);
    const OLD_ISSUER: KeyId = KeyId([3; 20]);
    const NEW_ISSUER: KeyId = KeyId([4; 20]);

    #[test]
    fn a_program_has_both_versions_of_its_files_until_it_has_reloaded() {
        let old_files = ProgramTrust { roots: [OLD].into(), leaf_root: Some(OLD), leaf_issuer: Some(OLD_ISSUER) };
        let new_files = ProgramTrust { roots: [NEW].into(), leaf_root: Some(NEW), leaf_issuer: Some(NEW_ISSUER) };
        let programs = Programs::default();
        let program = programs.register(Some(old_files));

        program.record_written(new_files.clone());
        let reloading = programs.combined_with(None).unwrap();
        assert!(programs.awaits_first_reload());
        assert!(reloading.trusted_by_all.is_empty());
        assert_eq!(reloading.trusted_by_any, [OLD, NEW].into());
        assert_eq!(reloading.presented, [OLD, NEW].into());
        assert_eq!(programs.presented_issuers(), [OLD_ISSUER, NEW_ISSUER].into());

        program.record_loaded(new_files);
        assert!(!programs.awaits_first_reload());
        let expected = LoadedTrust { presented: [NEW].into(), ..LoadedTrust::from_roots([NEW].into()) };
        assert_eq!(programs.combined_with(None), Some(expected));
        assert_eq!(programs.presented_issuers(), [NEW_ISSUER].into());

        drop(program);
        assert_eq!(programs.combined_with(None), None);
    }
}
