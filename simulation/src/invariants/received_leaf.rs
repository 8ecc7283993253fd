//! Validates a certificate that a client received. It must contain exactly the requested identity (X509-SVID section 2)
//! and the client's key, and be valid only within its issuer's validity period (RFC 5280 section 4.1.2.5). Its chain
//! must be complete, be in order, omit the root, and lead to one of the roots that the client was given.

use carrack_authority::{
    id::KeyId,
    key::PublicKey,
    spiffe::Identity,
    time::Timestamp,
    x509::{
        CertificateFacts, common_name,
        extension::{KeyUsages, Purpose},
        name_text, pem,
    },
};

use super::rotation::every_live_leaf_verifies::{self, verify_twice};
use crate::{
    client::ApiResponse,
    workloads::{Leaf, RESPONSE_TIMEOUT},
    world::shared::RunContext,
};

/// Validates a leaf when a client receives it. `requested_at` is the true time of the request.
pub fn validate_received_leaf(
    shared: &RunContext,
    leaf: &Leaf,
    identity: &Identity,
    key: &PublicKey,
    response: &ApiResponse,
    requested_at: Timestamp,
) {
    let facts = CertificateFacts::read(leaf.certificate.as_bytes()).expect("failed to parse the received certificate");
    if let Some(text) = find_mismatch(&facts, identity, key) {
        shared.violate("exactly_one_identity", text);
    }

    let json = response.json();
    for field in ["CertPEM", "ChainPEM", "RootsPEM"] {
        if !json[field].as_str().is_some_and(|text| text.ends_with("-----\n")) {
            shared.violate("served_chain_minimal", format!("{field} of {identity} does not end in a newline"));
        }
    }

    let roots = pem::decode_certificates(json["RootsPEM"].as_str().unwrap_or_default()).unwrap_or_default();
    if leaf.chain.iter().any(|der| roots.contains(der)) {
        shared.violate("served_chain_minimal", format!("the chain served for {identity} includes a root"));
    }

    let anchors: Vec<&[u8]> = roots.iter().map(|root| root.as_bytes()).collect();
    let intermediates: Vec<&[u8]> = leaf.chain.iter().map(|der| der.as_bytes()).collect();

    // If the simulation was suspended while the response was in flight, the leaf may have expired since.
    let now = shared.clock.now();
    let now = if now.since(requested_at) > RESPONSE_TIMEOUT * 2 { requested_at } else { now };

    // A leader that can compare only two servers' clocks uses the earlier one. It may then issue a leaf that has
    // already expired, so validate the leaf at its expiry time.
    let now = if was_any_clock_behind(shared) { now.min(leaf.not_after) } else { now };

    // If the servers' clocks share the same error, a new root is valid only from that wrong time, which `carrack
    // status` reports. In that case, validate the leaf at a time within its own validity period.
    let valid_from = |der: &&[u8]| CertificateFacts::read(der).map_or(now, |facts| facts.not_before);
    let latest_root = anchors.iter().map(valid_from).max().unwrap_or(now);
    let is_skewed = shared.were_clocks_wrong() || latest_root > now;
    let now = if is_skewed { now.max(facts.not_before).min(leaf.not_after) } else { now };

    if let Err(error) = verify_twice(leaf.certificate.as_bytes(), &intermediates, &anchors, now) {
        let text = format!("the leaf for {identity} does not verify against the roots served with it: {error}");
        shared.violate(every_live_leaf_verifies::NAME, text);
    }

    check_chain_nesting(shared, &facts, leaf);
}

/// Returns whether any server's clock is far behind, or was recently. A response in flight may predate the correction.
fn was_any_clock_behind(shared: &RunContext) -> bool {
    shared.servers.values().any(|server| server.belongs() && server.clock.was_far_behind(RESPONSE_TIMEOUT * 2))
}

/// Describes how a leaf differs from the request or from the leaf profile, if it does.
pub fn find_mismatch(facts: &CertificateFacts, identity: &Identity, key: &PublicKey) -> Option<String> {
    let has_both_purposes =
        [Purpose::ClientAuth, Purpose::ServerAuth].iter().all(|purpose| facts.purposes.contains(purpose));
    // DNS names and the common name are checked by `dns_names_exclusive`.
    let has_only_common_name =
        common_name(&facts.subject).is_some_and(|name| name_text(&facts.subject) == format!("CN={name}"));

    let what = if facts.uris != [identity.to_string()] || !facts.ip_addresses.is_empty() {
        format!("the URIs {:?}, DNS names {:?} and IP addresses {:?}", facts.uris, facts.dns_names, facts.ip_addresses)
    } else if facts.public_key != *key {
        "a different public key than the request".into()
    } else if facts.is_ca || facts.key_usages != Some(KeyUsages::DIGITAL_SIGNATURE) || !has_both_purposes {
        format!("CA={}, key usages {:?} and extended key usages {:?}", facts.is_ca, facts.key_usages, facts.purposes)
    } else if !facts.has_empty_subject() && !has_only_common_name {
        "a subject that is not a single common name".into()
    } else {
        return None;
    };

    Some(format!("expected a standard leaf for only {identity}, but the leaf has {what}"))
}

/// Checks that each certificate in a chain is issued by the next one, and is valid only within its issuer's validity.
pub fn check_chain_nesting(shared: &RunContext, facts: &CertificateFacts, leaf: &Leaf) {
    let mut inner = facts.clone();
    for outer in leaf.chain.iter().filter_map(|der| CertificateFacts::read(der.as_bytes()).ok()) {
        if inner.issuer != outer.subject || inner.authority_key_id != outer.key_id {
            let text = format!(
                "in the chain for {}, certificate {:?} is followed by {:?}, which is not its issuer",
                leaf.identity, inner.key_id, outer.key_id
            );
            return shared.violate("served_chain_minimal", text);
        }

        let begins_early = inner.not_before < outer.not_before && !is_earliest_cross_cert(shared, &outer);
        if inner.not_after > outer.not_after || begins_early {
            let text = format!(
                "a certificate is valid from {} to {}, expected within its issuer's validity from {} to {}",
                inner.not_before, inner.not_after, outer.not_before, outer.not_after
            );
            shared.violate("validity_nests", text);
        }

        inner = outer;
    }
}

/// Returns whether this is a cross-signed certificate with the same `notBefore` as the root that signed it, so that it
/// cannot start earlier. The new root and its issuers can start earlier if a clock was behind. That is harmless,
/// because no path to the old root is valid at that time anyway.
fn is_earliest_cross_cert(shared: &RunContext, facts: &CertificateFacts) -> bool {
    let not_before_of = |root: Option<KeyId>| shared.workload_record().generations.not_before_of(&root?);
    not_before_of(facts.key_id).is_some() && not_before_of(facts.authority_key_id) == Some(facts.not_before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::{observations::ClientEvent, testing};

    #[test]
    fn detects_a_leaf_with_a_subject_an_extra_uri_or_the_ca_flag() {
        let ClientEvent::LeafReceived { certificate, identity, .. } = testing::received(0) else {
            panic!("expected a LeafReceived event")
        };
        let facts = CertificateFacts::read(certificate.as_bytes()).unwrap();
        let good = CertificateFacts {
            subject: carrack_authority::key::Der::from(&[0x30, 0][..]),
            key_usages: Some(KeyUsages::DIGITAL_SIGNATURE),
            purposes: vec![Purpose::ClientAuth, Purpose::ServerAuth],
            ..facts.clone()
        };
        let identity = Identity::Spiffe(identity.parse().unwrap());

        assert_eq!(find_mismatch(&good, &identity, &facts.public_key), None);
        assert!(find_mismatch(&facts, &identity, &facts.public_key).is_some());

        let two = CertificateFacts { uris: [good.uris.clone(), good.uris.clone()].concat(), ..good.clone() };
        assert!(find_mismatch(&two, &identity, &facts.public_key).is_some());

        let ca = CertificateFacts { is_ca: true, ..good };
        assert!(find_mismatch(&ca, &identity, &facts.public_key).is_some());
    }
}
