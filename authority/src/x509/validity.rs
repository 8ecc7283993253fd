//! Computes certificate validity periods. They are backdated to tolerate clock skew, and never extend beyond the
//! issuer's validity period.

use std::time::Duration;

pub use crate::issuance::BACKDATING;
use crate::time::Timestamp;

/// The last second that X.509 can express (RFC 5280 section 4.1.2.5): 9999-12-31T23:59:59Z.
const END_OF_TIME: Timestamp = Timestamp::from_seconds(253_402_300_799);

/// CA and server certificates are backdated by their TTL divided by this number, up to one day.
const BACKDATE_DIVISOR: u32 = 4;
const BACKDATE_MAX: Duration = Duration::from_secs(86_400);

/// The validity period of a certificate. Both bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// An error for a certificate that cannot be signed because its issuer or root is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot sign a certificate at {now}: the signing CA or its root is valid from {starts_at} to {expires_at}")]
pub struct IssuerExpired {
    /// The signing time.
    pub now: Timestamp,
    /// The time from which both the signing CA and its root are valid.
    pub starts_at: Timestamp,
    /// The time at which the first of them expires.
    pub expires_at: Timestamp,
}

impl Validity {
    /// The widest possible validity period, used as the bounds for a root.
    pub const UNBOUNDED: Self = Self { not_before: Timestamp::EPOCH, not_after: END_OF_TIME };

    /// Returns the intersection of two validity periods.
    pub fn within(self, other: Self) -> Self {
        Self {
            not_before: self.not_before.max(other.not_before),
            not_after: self.not_after.min(other.not_after).min(END_OF_TIME),
        }
    }

    /// Returns the validity period for a CA or server certificate that is signed now, clamped to `self`. It is
    /// backdated to tolerate slow clocks on verifiers and on servers that sign under it.
    pub fn for_ca_or_server(self, now: Timestamp, ttl: Duration) -> Result<Self, IssuerExpired> {
        let backdating = (ttl / BACKDATE_DIVISOR).clamp(BACKDATING, BACKDATE_MAX);
        self.clamped_period(now.minus(backdating), now, ttl)
    }

    /// Returns the validity period for a leaf that is signed at cluster time `now`, clamped to `self`. `clocks` is the
    /// time on the servers' clocks.
    pub fn for_leaf(self, clocks: Timestamp, now: Timestamp, ttl: Duration) -> Result<Self, IssuerExpired> {
        self.clamped_period(clocks.min(now).minus(BACKDATING), now, ttl)
    }

    /// Estimates when a certificate was signed, given a validity period from [`Self::for_ca_or_server`].
    pub fn signed_at(self) -> Timestamp {
        let lifetime = self.not_after.since(self.not_before);
        self.not_before.plus((lifetime / (BACKDATE_DIVISOR + 1)).clamp(BACKDATING, BACKDATE_MAX)).min(self.not_after)
    }

    /// Builds a validity period that is rounded down to whole seconds and clamped to `self`.
    fn clamped_period(self, from: Timestamp, now: Timestamp, ttl: Duration) -> Result<Self, IssuerExpired> {
        let requested = Self {
            not_before: from.floor_to_second(),
            not_after: now.floor_to_second().plus(Duration::from_secs(ttl.as_secs())),
        };

        let dates = requested.within(self);
        if dates.not_after <= now || dates.not_after <= dates.not_before {
            return Err(IssuerExpired { now, starts_at: self.not_before, expires_at: self.not_after });
        }
        Ok(dates)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn dates_never_leave_the_bounds(now in 0..1_u64 << 43, ttl in 0..1_u64 << 40, first in 0..1_u64 << 43, lifetime in 0..1_u64 << 40) {
            let bounds = Validity { not_before: Timestamp(first), not_after: Timestamp(first).plus(Duration::from_millis(lifetime)) };
            let now = Timestamp(now);
            let ttl = Duration::from_millis(ttl);
            if let Ok(dates) = bounds.for_leaf(now, now, ttl) {
                prop_assert!(bounds.not_before <= dates.not_before && dates.not_after <= bounds.not_after);
                prop_assert!(dates.not_before < dates.not_after && now < dates.not_after);
                prop_assert!(dates.not_after <= now.plus(ttl));
                prop_assert!(dates.not_after.since(dates.not_before) <= ttl + BACKDATING);
            } else {
                // Rounding the start and the TTL down to seconds shortens the lifetime by less than two seconds.
                let end = now.plus(ttl).minus(Duration::from_secs(2)).min(bounds.not_after);
                prop_assert!(end <= now.max(bounds.not_before));
            }
        }
    }

    #[test]
    fn leaf_is_backdated_by_a_minute_but_not_before_its_issuer() {
        let now = Timestamp(1_000_000_999);
        let dates = Validity::UNBOUNDED.for_leaf(now, now, Duration::from_secs(3600)).unwrap();
        assert_eq!(dates, Validity { not_before: Timestamp(999_940_000), not_after: Timestamp(1_003_600_000) });

        let young = Validity { not_before: Timestamp(999_990_000), ..Validity::UNBOUNDED };
        assert_eq!(young.for_leaf(now, now, Duration::from_secs(3600)).unwrap().not_before, Timestamp(999_990_000));
    }

    #[test]
    fn leaf_is_backdated_from_server_clocks_if_cluster_time_is_ahead() {
        let clocks = Timestamp(1_000_000_000);
        let now = Timestamp(1_007_200_000);
        let hour = Duration::from_secs(3600);
        let dates = Validity::UNBOUNDED.for_leaf(clocks, now, hour).unwrap();
        assert_eq!(dates, Validity { not_before: Timestamp(999_940_000), not_after: Timestamp(1_010_800_000) });

        // Server clocks that are ahead of cluster time are ignored.
        assert_eq!(Validity::UNBOUNDED.for_leaf(now, clocks, hour), Validity::UNBOUNDED.for_leaf(clocks, clocks, hour));
    }

    #[test]
    fn ca_certificate_is_backdated_up_to_a_day_and_its_signing_time_is_recoverable() {
        let now = Timestamp(1_000_000_000_000);
        for (ttl, backdating) in [(60, 60), (240, 60), (10_800, 2700), (345_600, 86_400), (31_536_000, 86_400)] {
            let dates = Validity::UNBOUNDED.for_ca_or_server(now, Duration::from_secs(ttl)).unwrap();
            assert_eq!(dates.not_before, now.minus(Duration::from_secs(backdating)), "{ttl}");
            assert_eq!(dates.signed_at(), now, "{ttl}");
        }
    }

    #[test]
    fn the_error_for_a_root_that_is_not_valid_yet_reports_its_validity_period() {
        let now = Timestamp(1_000_000_000);
        let from = Timestamp(2_000_000_000);
        let to = Timestamp(3_000_000_000);
        let root = Validity { not_before: from, not_after: to };

        let error = root.for_ca_or_server(now, Duration::from_secs(3600)).unwrap_err().to_string();
        assert!(error.ends_with(&format!("is valid from {from} to {to}")), "{error}");
    }

    #[test]
    fn nothing_is_signed_under_an_expired_issuer() {
        let old = Validity { not_before: Timestamp::EPOCH, not_after: Timestamp(1_000_000_000) };
        let refusal = old.for_ca_or_server(Timestamp(1_000_000_000), Duration::from_secs(1)).unwrap_err();
        assert_eq!(refusal.expires_at, Timestamp(1_000_000_000));

        assert!(Validity::UNBOUNDED.for_ca_or_server(Timestamp(u64::MAX), Duration::from_secs(1)).is_err());
        let far = Validity::UNBOUNDED.for_ca_or_server(Timestamp(1_000_000_000), Duration::MAX).unwrap();
        assert_eq!(far.not_after, END_OF_TIME);
    }
}
