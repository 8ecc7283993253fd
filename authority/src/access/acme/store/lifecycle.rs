//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use super::Acme;

impl Acme {
    pub(crate) fn on_recover(&mut self) {
        let Self {
            // The recovering server reseals this key.
            key: _,
            // Clients keep their accounts, and a revocation is never undone.
            credentials: _,
            deleted_credentials: _,
            accounts: _,
            orders: _,
            extensions: _,
            revocations: _,
            // Indexes.
            accounts_by_key: _,
            accounts_by_credential: _,
            orders_by_account: _,
            orders_by_expiry: _,
            compromised_keys: _,
            usage: _,
            total: _,
        } = self;
    }

    /// Handles a promotion, a reattachment or the removal of another datacenter.
    pub(crate) fn on_federation_change(&mut self) {
        let Self {
            // ACME credentials are local tokens, so no record involves another datacenter.
            key: _,
            credentials: _,
            deleted_credentials: _,
            accounts: _,
            orders: _,
            extensions: _,
            revocations: _,
            // Indexes.
            accounts_by_key: _,
            accounts_by_credential: _,
            orders_by_account: _,
            orders_by_expiry: _,
            compromised_keys: _,
            usage: _,
            total: _,
        } = self;
    }

    pub(crate) fn on_delete_namespace(&mut self) {
        let Self {
            // These are deleted with the credential's token.
            credentials: _,
            accounts: _,
            orders: _,
            extensions: _,
            // These are needed until the leaves have expired.
            deleted_credentials: _,
            revocations: _,
            // This belongs to the whole datacenter.
            key: _,
            // Indexes.
            accounts_by_key: _,
            accounts_by_credential: _,
            orders_by_account: _,
            orders_by_expiry: _,
            compromised_keys: _,
            usage: _,
            total: _,
        } = self;
    }
}
