//! The permanent list of root keys that were revoked, tainted or exposed to a compromised server. No provider can publish them again.

use super::{State, check};
use crate::{
    id::KeyId,
    levels::BANNED_ROOT_KEYS,
    outcome::Rejection,
    root::{BANNED_ROOT_KEYS_MAX, NewRoot, ROOTS_MAX},
    x509::public_key::certified_key_id,
};

/// A root's ID is the key identifier that its certificate claims, so the same key can return under another ID. The list uses the key itself.
fn key_of(root: &NewRoot) -> KeyId {
    certified_key_id(root.certificate.as_bytes()).unwrap_or(root.id)
}

impl State {
    /// Whether a root with this public key was revoked, tainted or compromised. The list is empty below feature level 3.
    pub fn is_root_key_banned(&self, key: &KeyId) -> bool {
        self.banned_root_keys.contains(key)
    }

    /// Bans the key of a root that is in the bundle. This cannot fail, because [`Self::check_not_banned`] has reserved the space.
    pub(super) fn ban_root_key(&mut self, root: &KeyId) {
        if let Some(root) = self.mesh.find(root).filter(|_| self.supports(BANNED_ROOT_KEYS)) {
            self.banned_root_keys.insert(key_of(&root.made));
        }
    }

    /// Bans the roots that were tainted before the feature level was raised.
    pub(super) fn ban_tainted_roots(&mut self) {
        let tainted: Vec<KeyId> = self.tainted.keys().copied().collect();
        for root in &tainted {
            self.ban_root_key(root);
        }
    }

    /// Refuses a new root of the mesh CA whose key is banned.
    pub fn check_not_banned(&self, root: &NewRoot) -> Result<(), Rejection> {
        check::room("banned root keys", self.banned_root_keys.len() + ROOTS_MAX, BANNED_ROOT_KEYS_MAX)?;
        if self.is_root_key_banned(&key_of(root)) {
            let reason = "its key belongs to a root that was revoked, tainted or compromised, and can never be used again; use a new key";
            return Err(check::invalid(format!("the root {}", root.id), reason));
        }
        Ok(())
    }
}
