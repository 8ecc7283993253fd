//! The CA configuration. Setting names and limits follow Consul (`agent/structs/connect_ca.go`), but the defaults are
//! carrack's own.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    id::Revision,
    key::KeyKind,
    outcome::Rejection,
    time::{Timestamp, format_go_duration},
};

pub const LEAF_TTL_MIN: Duration = Duration::from_secs(3600);
pub const LEAF_TTL_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Minimum TTL of an issuer certificate.
pub const INTERMEDIATE_TTL_MIN: Duration = Duration::from_secs(3 * 3600);
/// Maximum TTL of a root, chosen so that its expiry fits the four-digit years of RFC 5280.
pub const ROOT_TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Maximum value of `CSRMaxPerSecond` and `CSRMaxConcurrent`. A higher limit would have no effect.
pub const CSR_LIMIT_MAX: u32 = 1_000_000;

/// The CA settings that an operator can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaConfig {
    /// Lifetime of leaf certificates (`LeafCertTTL`).
    pub leaf_ttl: Duration,
    /// Lifetime of issuer certificates (`IntermediateCertTTL`).
    pub intermediate_ttl: Duration,
    /// Lifetime of root certificates (`RootCertTTL`).
    pub root_ttl: Duration,
    /// `PrivateKeyType` and `PrivateKeyBits` of roots and issuers.
    pub key_kind: KeyKind,
    /// `CSRMaxPerSecond`. If 0, the limit is derived from the available CPU.
    pub csr_max_per_second: u32,
    /// `CSRMaxConcurrent`. If 0, the limit is derived from the available CPU.
    pub csr_max_concurrent: u32,
}

impl Default for CaConfig {
    fn default() -> Self {
        Self {
            leaf_ttl: Duration::from_secs(72 * 3600),
            intermediate_ttl: Duration::from_secs(8760 * 3600),
            root_ttl: Duration::from_secs(87_600 * 3600),
            key_kind: KeyKind::default(),
            csr_max_per_second: 0,
            csr_max_concurrent: 0,
        }
    }
}

/// The limits on leaf lifetimes, other than `LeafCertTTL`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafLifetimes {
    /// `DefaultLeafTTL`: the lifetime for identities without their own. `None` means `LeafCertTTL`.
    pub default: Option<Duration>,
    /// The latest expiry of a leaf from before the last reduction of `LeafCertTTL`.
    pub earlier_leaves_expire_at: Timestamp,
}

/// A new CA configuration with its `DefaultLeafTTL`. The other fields are those of `Command::SetCaConfig`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaSettings {
    pub expected: Revision,
    pub config: CaConfig,
    pub rotation_period: Option<Duration>,
    pub default_leaf_ttl: Option<Duration>,
}

/// A CA setting that is out of range. The messages start like Consul's, because Consul clients match on them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum BadCaConfig {
    /// `LeafCertTTL` is too short.
    #[error("leaf cert TTL must be greater or equal than 1h0m0s, got {}", format_go_duration(*.0))]
    LeafTooShort(Duration),
    /// `LeafCertTTL` is too long.
    #[error("leaf cert TTL must be less than 8760h0m0s, got {}", format_go_duration(*.0))]
    LeafTooLong(Duration),
    /// `IntermediateCertTTL` is below its absolute minimum.
    #[error("Intermediate Cert TTL must be greater or equal than 3h0m0s, got {}", format_go_duration(*.0))]
    IntermediateTooShort(Duration),
    /// `IntermediateCertTTL` is less than three times `LeafCertTTL`.
    #[error("Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>={}), got {}", format_go_duration(.leaf.saturating_mul(3)), format_go_duration(*.intermediate))]
    IntermediateBelowLeaves {
        /// The rejected configuration's `LeafCertTTL`.
        leaf: Duration,
        /// The rejected configuration's `IntermediateCertTTL`.
        intermediate: Duration,
    },
    /// `RootCertTTL` is less than `IntermediateCertTTL`.
    #[error("Root Cert TTL must be greater or equal than Intermediate Cert TTL (>={}), got {}", format_go_duration(*.intermediate), format_go_duration(*.root))]
    RootBelowIntermediate {
        /// The rejected configuration's `IntermediateCertTTL`.
        intermediate: Duration,
        /// The rejected configuration's `RootCertTTL`.
        root: Duration,
    },
    /// `RootCertTTL` is too long.
    #[error("Root Cert TTL must be at most 876000h0m0s, got {}", format_go_duration(*.0))]
    RootTooLong(Duration),
    /// A CSR limit is too high.
    #[error(
        "{key} must be at most {CSR_LIMIT_MAX}, got {value}; set it to 0 to derive the limit from the available CPU"
    )]
    LimitTooHigh {
        /// `CSRMaxPerSecond` or `CSRMaxConcurrent`.
        key: String,
        value: u32,
    },
}

impl CaConfig {
    /// Checks a lifetime that replaces `LeafCertTTL` for some leaves. Cross-signing, CRLs and name reservations rely on
    /// `LeafCertTTL` as the maximum.
    pub fn check_shorter_ttl(&self, what: &str, ttl: Duration) -> Result<(), Rejection> {
        if (LEAF_TTL_MIN..=self.leaf_ttl).contains(&ttl) {
            return Ok(());
        }

        let reason = format!(
            "it must be between {} and LeafCertTTL ({}); to exceed that maximum, raise LeafCertTTL, and set \
             DefaultLeafTTL for the other services",
            format_go_duration(LEAF_TTL_MIN),
            format_go_duration(self.leaf_ttl)
        );
        Err(Rejection::Invalid { what: what.into(), reason })
    }

    /// Checks that every setting is in range, and returns the first error.
    pub fn validate(&self) -> Result<(), BadCaConfig> {
        self.validate_ttls()?;

        for (key, value) in
            [("CSRMaxPerSecond", self.csr_max_per_second), ("CSRMaxConcurrent", self.csr_max_concurrent)]
        {
            if value > CSR_LIMIT_MAX {
                return Err(BadCaConfig::LimitTooHigh { key: key.into(), value });
            }
        }
        Ok(())
    }

    fn validate_ttls(&self) -> Result<(), BadCaConfig> {
        let leaf = self.leaf_ttl;
        let intermediate = self.intermediate_ttl;
        let root = self.root_ttl;

        if leaf < LEAF_TTL_MIN {
            return Err(BadCaConfig::LeafTooShort(leaf));
        }
        if leaf > LEAF_TTL_MAX {
            return Err(BadCaConfig::LeafTooLong(leaf));
        }

        if intermediate < INTERMEDIATE_TTL_MIN {
            return Err(BadCaConfig::IntermediateTooShort(intermediate));
        }
        if intermediate < leaf * 3 {
            return Err(BadCaConfig::IntermediateBelowLeaves { leaf, intermediate });
        }

        if root < intermediate {
            return Err(BadCaConfig::RootBelowIntermediate { intermediate, root });
        }
        if root > ROOT_TTL_MAX {
            return Err(BadCaConfig::RootTooLong(root));
        }
        Ok(())
    }
}

/// The current CA configuration with its revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCaConfig {
    pub config: CaConfig,
    pub created: Revision,
    pub modified: Revision,
}

/// Maximum size of the stored JSON form of the configuration: enough for two certificates and a provider's settings.
pub const WRITTEN_BYTES_MAX: usize = 64 * 1024;

/// The CA configuration as it was last submitted. It is kept because Consul clients compare what they read back with
/// what they wrote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenCaConfig {
    /// The submitted settings as a JSON object, without any private key.
    pub keys: String,
    /// The CA settings parsed from the submitted JSON in `keys`. If they differ from the current configuration, that
    /// JSON is stale.
    pub config: CaConfig,
    /// The `RotationPeriod` at the time of submission.
    pub rotation_period: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn validate_ttls(leaf: Duration, intermediate: Duration, root: Duration) -> Result<(), String> {
        let config = CaConfig { leaf_ttl: leaf, intermediate_ttl: intermediate, root_ttl: root, ..CaConfig::default() };
        config.validate().map_err(|error| error.to_string())
    }

    #[test]
    fn the_defaults_are_within_the_bounds() {
        assert_eq!(CaConfig::default().validate(), Ok(()));
    }

    #[test]
    fn each_ttl_limit_is_inclusive() {
        let nanosecond = Duration::from_nanos(1);
        assert_eq!(validate_ttls(LEAF_TTL_MIN, INTERMEDIATE_TTL_MIN, INTERMEDIATE_TTL_MIN), Ok(()));
        assert_eq!(validate_ttls(LEAF_TTL_MAX, LEAF_TTL_MAX * 3, ROOT_TTL_MAX), Ok(()));

        assert!(validate_ttls(LEAF_TTL_MIN - nanosecond, HOUR * 9, HOUR * 9).is_err());
        assert!(validate_ttls(LEAF_TTL_MAX + nanosecond, ROOT_TTL_MAX, ROOT_TTL_MAX).is_err());
        assert!(validate_ttls(HOUR, INTERMEDIATE_TTL_MIN - nanosecond, HOUR * 9).is_err());
        assert!(validate_ttls(HOUR * 2, HOUR * 6 - nanosecond, HOUR * 9).is_err());
        assert!(validate_ttls(HOUR, HOUR * 3, HOUR * 3 - nanosecond).is_err());
        assert!(validate_ttls(HOUR, HOUR * 3, ROOT_TTL_MAX + nanosecond).is_err());
    }

    #[test]
    fn extreme_ttls_are_rejected_without_a_panic() {
        for leaf in [Duration::ZERO, HOUR, LEAF_TTL_MAX, Duration::MAX] {
            for intermediate in [Duration::ZERO, HOUR * 3, Duration::MAX] {
                for root in [Duration::ZERO, HOUR * 3, Duration::MAX] {
                    assert_eq!(
                        validate_ttls(leaf, intermediate, root).is_ok(),
                        leaf == HOUR && intermediate == root && root == HOUR * 3
                    );
                }
            }
        }

        let bad = BadCaConfig::IntermediateBelowLeaves { leaf: Duration::MAX, intermediate: Duration::ZERO };
        assert!(bad.to_string().contains("3 * LeafCertTTL"));
    }

    #[test]
    fn error_messages_start_like_those_of_consul() {
        let text = validate_ttls(HOUR * 24, HOUR * 24, HOUR * 24).unwrap_err();
        assert_eq!(text, "Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>=72h), got 24h");

        let config = CaConfig { csr_max_concurrent: CSR_LIMIT_MAX + 1, ..CaConfig::default() };
        let text = config.validate().map_err(|error| error.to_string());
        let expected = "CSRMaxConcurrent must be at most 1000000, got 1000001; set it to 0 to derive the limit from the available CPU";
        assert_eq!(text, Err(expected.to_owned()));
    }
}
