//! Raises alarms before a certificate expires. Other CAs have had roots expire unnoticed.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{time::Timestamp, x509::validity::Validity};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::parse_x509_certificate;

use super::labels::CertificateKind;

/// The longest notice for a certificate that an operator must replace. A CA certificate can be valid for decades.
const REPLACEMENT_NOTICE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// A certificate or token whose expiry is monitored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedCertificate {
    pub kind: CertificateKind,
    /// The certificate's key ID, or the node ID for a server certificate.
    pub id: String,
    /// The name of the server that owns the certificate, or `None` if it belongs to the whole datacenter.
    pub server: Option<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl WatchedCertificate {
    pub fn new(kind: CertificateKind, id: impl ToString, Validity { not_before, not_after }: Validity) -> Self {
        Self { kind, id: id.to_string(), server: None, not_before, not_after }
    }

    pub fn for_token(kind: CertificateKind, id: impl ToString, expires_at: Timestamp) -> Self {
        Self::new(kind, id, Validity { not_before: Timestamp::EPOCH, not_after: expires_at })
    }

    /// Returns whether an operator must replace a certificate now. Tokens have their own warnings.
    pub fn needs_replacement(&self, now: Timestamp) -> bool {
        !matches!(self.kind, CertificateKind::ReviewerToken | CertificateKind::ProviderToken)
            && ExpiryAlarm::for_certificate(self, now) >= Some(ExpiryAlarm::Late)
            && self.not_after.since(now) <= REPLACEMENT_NOTICE_MAX
    }
}

/// Reads the validity of any DER certificate, including one that does not follow carrack's profiles.
pub fn validity(certificate: &[u8]) -> Option<Validity> {
    let validity = parse_x509_certificate(certificate).ok()?.1.validity().clone();
    let [not_before, not_after] =
        [validity.not_before, validity.not_after].map(|time| Timestamp::from_date_time(time.to_datetime()));
    Some(Validity { not_before, not_after })
}

/// Returns the validity of each certificate in a PEM text, sorted by expiry. A chain expires with the first, and a set
/// of trust anchors with the last.
pub fn validities(pem: &str) -> Vec<Validity> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    let mut validities = Vec::from_iter(certificates.filter_map(|certificate| validity(&certificate)));
    validities.sort_by_key(|validity| validity.not_after);
    validities
}

/// An alarm level, based on how much of a certificate's lifetime has elapsed. Certificates are renewed at half of their
/// lifetime, so each level indicates that renewal has not succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpiryAlarm {
    /// 50 % of the lifetime has elapsed, so renewal is due.
    Due,
    /// 80 % of the lifetime has elapsed, so renewal has been failing for a long time.
    Late,
    /// 95 % of the lifetime has elapsed. Everything that depends on the certificate will fail soon.
    Critical,
    /// The certificate has expired.
    Expired,
}

impl ExpiryAlarm {
    /// Returns the alarm level of a certificate at `now`, or `None` if less than half of its lifetime has elapsed.
    pub fn for_certificate(certificate: &WatchedCertificate, now: Timestamp) -> Option<Self> {
        let WatchedCertificate { not_before, not_after, .. } = *certificate;
        if now > not_after {
            return Some(Self::Expired);
        }

        let signed_at = Validity { not_before, not_after }.signed_at();
        let lifetime = not_after.since(signed_at).as_millis();
        let elapsed = now.since(signed_at).as_millis();

        let has_used = |percent: u128| elapsed * 100 >= lifetime * percent;
        [(95, Self::Critical), (80, Self::Late), (50, Self::Due)]
            .into_iter()
            .find_map(|(percent, alarm)| has_used(percent).then_some(alarm))
    }
}

/// Remembers which alarms were raised, so that each is raised once.
#[derive(Debug, Default)]
pub struct ExpiryAlarms {
    raised: BTreeMap<(CertificateKind, String), ExpiryAlarm>,
}

impl ExpiryAlarms {
    /// Returns the alarms that are new or have escalated since the last call. Forgets certificates that are no longer
    /// in `certificates`.
    pub fn observe<'a>(
        &mut self,
        certificates: &'a [WatchedCertificate],
        now: Timestamp,
    ) -> Vec<(&'a WatchedCertificate, ExpiryAlarm)> {
        let previous = std::mem::take(&mut self.raised);
        let mut new_alarms = Vec::new();

        for certificate in certificates {
            let Some(alarm) = ExpiryAlarm::for_certificate(certificate, now) else { continue };
            let key = (certificate.kind, certificate.id.clone());
            if previous.get(&key).is_none_or(|former| *former < alarm) {
                new_alarms.push((certificate, alarm));
            }
            self.raised.insert(key, alarm);
        }

        new_alarms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This certificate was signed at second 1100.
    fn certificate(id: &str) -> WatchedCertificate {
        let not_before = Timestamp::from_seconds(1000);
        let not_after = Timestamp::from_seconds(1500);
        WatchedCertificate { kind: CertificateKind::Root, id: id.into(), server: None, not_before, not_after }
    }

    #[test]
    fn alarm_level_follows_the_elapsed_fraction_of_the_lifetime() {
        let table = [
            (900, None),
            (1299, None),
            (1300, Some(ExpiryAlarm::Due)),
            (1420, Some(ExpiryAlarm::Late)),
            (1480, Some(ExpiryAlarm::Critical)),
            (1500, Some(ExpiryAlarm::Critical)),
            (1501, Some(ExpiryAlarm::Expired)),
        ];

        for (second, alarm) in table {
            assert_eq!(
                ExpiryAlarm::for_certificate(&certificate("a"), Timestamp::from_seconds(second)),
                alarm,
                "{second}"
            );
        }
    }

    #[test]
    fn an_alarm_is_raised_once_and_again_when_it_gets_worse() {
        let watched = [certificate("a"), certificate("b")];
        let mut alarms = ExpiryAlarms::default();
        let mut alarms_at = |certificates: &[WatchedCertificate], second| {
            alarms.observe(certificates, Timestamp::from_seconds(second)).len()
        };

        assert_eq!(alarms_at(&watched, 1310), 2);
        assert_eq!(alarms_at(&watched, 1320), 0);
        assert_eq!(alarms_at(&watched[..1], 1430), 1);
        assert_eq!(alarms_at(&watched, 1431), 1, "b alarms again, because it was missing from the previous call");
    }
}
