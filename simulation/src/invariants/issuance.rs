//! Invariants of issued certificates, JWT-SVIDs and the issuance log.

pub(crate) mod certificates_match_profile;
pub(crate) mod dns_names_exclusive;
pub(crate) mod issuance_log_complete;
pub(crate) mod jwt_key_is_published;
pub(crate) mod no_issuance_while_halted;
pub(crate) mod no_reissue_storm;
pub(crate) mod renewals_jittered;
pub(crate) mod serials_unique;
pub(crate) mod trust_domain_constant;
