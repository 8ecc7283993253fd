//! When a verifier gets CRLs, and what is reported for it.

use std::future::ready;

use parking_lot::Mutex;

use super::*;

const ROOT: KeyId = KeyId([0; 20]);

fn crl(signer: u8, number: u8) -> Crl {
    let der = vec![signer, number].into();
    let number = number.into();
    Crl {
        signer: KeyId([signer; 20]),
        root: ROOT,
        number,
        this_update: Timestamp(number),
        not_after: Timestamp(9),
        der,
    }
}

fn trusted() -> TrustedSigners {
    TrustedSigners { roots: [ROOT].into(), ..TrustedSigners::default() }
}

/// Runs the reporter against servers that always give `response`. Returns the last report and the problem.
async fn report(
    subscriptions: &CrlSubscriptions,
    response: Result<Revision, ReportError>,
) -> (SubscriberReport, Option<String>) {
    let problems = LeafFileProblems::default();
    let last = Mutex::new(None);
    let send = |report| {
        *last.lock() = Some(report);
        ready(response.clone())
    };

    timeout(Duration::from_secs(5), subscriptions.report(&problems, send)).await.unwrap_err();
    (last.into_inner().unwrap(), problems.text())
}

#[tokio::test(start_paused = true)]
async fn a_new_verifier_gets_only_a_set_that_the_servers_have_admitted() {
    let subscriptions = CrlSubscriptions::default();
    let new = subscriptions.subscribe("files:/a b", false);
    let enforcing = subscriptions.subscribe("old", true);
    new.set_expiry(Timestamp(9));
    subscriptions.update(Revision(3), [crl(1, 1)], &trusted());
    assert!(!new.wait_for_decision().await);

    let (sent, problem) = report(&subscriptions, Err(ReportError::Refused("a root has no CRL".into()))).await;
    assert_eq!(sent.name, "files:/a%20b");
    assert!(problem.unwrap().contains("a root has no CRL"));
    assert!(new.wait_for_decision().await && new.current().is_none());
    assert!(enforcing.current().is_some());

    assert_eq!(report(&subscriptions, Ok(Revision(4))).await.1, None);
    assert_eq!(new.current(), None, "the set is older than the subscription");
    subscriptions.update(Revision(4), [crl(0, 1)], &trusted());
    assert_eq!(new.next(None).await.pem, encode_crls([crl(0, 1), crl(1, 1)].iter()));

    new.acknowledge(&new.current().unwrap());
    for restored in [1, 2] {
        subscriptions.update(Revision(restored), [], &trusted());
        new.acknowledge(&new.current().expect("restored servers have lower revisions"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_acknowledges_a_set_once_all_its_verifiers_have_loaded_it() {
    let subscriptions = CrlSubscriptions::default();
    let verifiers = [subscriptions.subscribe("envoy", true), subscriptions.subscribe("envoy", true)];
    verifiers.iter().for_each(|verifier| verifier.set_expiry(Timestamp(9)));
    subscriptions.update(Revision(3), [crl(0, 1)], &trusted());

    for (verifier, expected) in verifiers.iter().zip([0, 3]) {
        verifier.acknowledge(&verifier.current().unwrap());
        assert_eq!(report(&subscriptions, Ok(Revision(3))).await.0.acknowledged, Revision(expected));
    }
}

#[test]
fn recovered_servers_neither_remove_nor_downgrade_a_crl() {
    let subscriptions = CrlSubscriptions::default();
    let verifier = subscriptions.subscribe("web", true);

    subscriptions.update(Revision(3), [crl(1, 2), crl(2, 1)], &trusted());
    subscriptions.update(Revision(4), [crl(1, 1)], &trusted());
    assert_eq!(verifier.current().unwrap().pem, encode_crls([crl(1, 2), crl(2, 1)].iter()));

    subscriptions.update(
        Revision(5),
        [crl(1, 3)],
        &TrustedSigners { revoked_issuers: [KeyId([1; 20])].into(), ..trusted() },
    );
    assert_eq!(verifier.current().unwrap().pem, encode_crls([crl(2, 1)].iter()));

    subscriptions.update(Revision(6), [crl(1, 1)], &trusted());
    assert_eq!(verifier.current().unwrap().pem, encode_crls([crl(2, 1)].iter()), "the issuer stays revoked");
}
