//! Invariants of the storage and transport of private keys and token secrets.

pub(crate) mod every_voter_can_unseal;
pub(crate) mod private_keys_confined;
pub(crate) mod secrets_hashed;
pub(crate) mod secrets_stay_in_primary;
pub(crate) mod stolen_disk_has_no_key;
