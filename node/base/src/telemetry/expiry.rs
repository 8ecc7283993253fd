//! Alarms before a certificate ends: roots of others have ended in silence.

use std::collections::BTreeMap;

use carrack_authority::{time::Timestamp, x509::validity::Validity};

use super::labels::CertificateKind;

/// A certificate whose end must not come unseen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedCertificate {
    /// What it is.
    pub kind: CertificateKind,
    /// Its key id, or for a server's own certificate the node id.
    pub id: String,
    /// The name of the server whose it is, unless it is the datacenter's.
    pub server: Option<String>,
    /// Its first second.
    pub not_before: Timestamp,
    /// Its last second.
    pub not_after: Timestamp,
}

/// How much of a certificate's life is over. A renewal comes at half life, so each is a sign that it did not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpiryAlarm {
    /// 50 %: it should have been renewed about now.
    Due,
    /// 80 %: its renewal has failed for long.
    Late,
    /// 95 %: what depends on it ends soon.
    Critical,
    /// It has ended.
    Ended,
}

impl ExpiryAlarm {
    /// The alarm that stands for a certificate at this time.
    pub fn of(certificate: &WatchedCertificate, now: Timestamp) -> Option<Self> {
        let (not_before, not_after) = (certificate.not_before, certificate.not_after);
        let signed_at = Validity { not_before, not_after }.signed_at();
        let (life, used) = (not_after.since(signed_at).as_millis(), now.since(signed_at).as_millis());
        if now > certificate.not_after {
            return Some(Self::Ended);
        }
        let has_used = |percent: u128| used * 100 >= life * percent;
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
    /// The alarms that are new or higher since the last call. Certificates that are no longer watched are forgotten.
    pub fn observe<'a>(
        &mut self,
        certificates: &'a [WatchedCertificate],
        now: Timestamp,
    ) -> Vec<(&'a WatchedCertificate, ExpiryAlarm)> {
        let before = std::mem::take(&mut self.raised);
        let mut news = Vec::new();
        for certificate in certificates {
            let Some(alarm) = ExpiryAlarm::of(certificate, now) else { continue };
            let key = (certificate.kind, certificate.id.clone());
            if before.get(&key).is_none_or(|former| *former < alarm) {
                news.push((certificate, alarm));
            }
            self.raised.insert(key, alarm);
        }
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It was signed at second 1100.
    fn certificate(id: &str) -> WatchedCertificate {
        let (not_before, not_after) = (Timestamp::from_seconds(1000), Timestamp::from_seconds(1500));
        WatchedCertificate { kind: CertificateKind::Root, id: id.into(), server: None, not_before, not_after }
    }

    #[test]
    fn each_share_of_its_life_has_its_alarm() {
        let table = [
            (900, None),
            (1299, None),
            (1300, Some(ExpiryAlarm::Due)),
            (1420, Some(ExpiryAlarm::Late)),
            (1480, Some(ExpiryAlarm::Critical)),
            (1500, Some(ExpiryAlarm::Critical)),
            (1501, Some(ExpiryAlarm::Ended)),
        ];
        for (second, alarm) in table {
            assert_eq!(ExpiryAlarm::of(&certificate("a"), Timestamp::from_seconds(second)), alarm, "{second}");
        }
    }

    #[test]
    fn an_alarm_is_raised_once_and_again_when_it_gets_worse() {
        let watched = [certificate("a"), certificate("b")];
        let mut alarms = ExpiryAlarms::default();
        let mut at = |certificates: &[WatchedCertificate], second| {
            alarms.observe(certificates, Timestamp::from_seconds(second)).len()
        };
        assert_eq!(at(&watched, 1310), 2);
        assert_eq!(at(&watched, 1320), 0);
        assert_eq!(at(&watched[..1], 1430), 1);
        assert_eq!(at(&watched, 1431), 1, "b was forgotten when nobody watched it");
    }
}
