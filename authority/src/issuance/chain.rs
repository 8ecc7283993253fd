//! The hash chain over the issuance log. The encoding never changes, and this description suffices to verify the chain.
//!
//! `head(n) = SHA-256("carrack issuance v1\0" || head(n-1) || record)`, and `head(0)` is all zeros. Integers are
//! big-endian. Strings and byte strings have a 32-bit length prefix. A record with DNS names uses `v2` instead of `v1`,
//! and is followed by the 32-bit number of names and then by each name, in order.

use std::collections::BTreeSet;

use super::record::{Grant, Holder, HolderId, Issuance};
use crate::{id::Digest, spiffe::Identity, time::Timestamp, x509::leaf_name::LeafName};

/// The chain head before the first record.
pub const EMPTY_HEAD: Digest = Digest([0; 32]);
/// A buffer of this size holds the encoding of most records.
const TYPICAL_LINK_BYTES: usize = 512;

/// Computes the chain head after one more record. It covers the DNS names in `names`. A common name is covered
/// only through the certificate's digest, so that older releases can verify the chain.
pub fn link(
    head: &Digest,
    sequence: u64,
    index: u64,
    recorded_at: Timestamp,
    issuance: &Issuance,
    names: &BTreeSet<LeafName>,
) -> Digest {
    let mut encoded = Vec::with_capacity(TYPICAL_LINK_BYTES);
    let names = Vec::from_iter(names.iter().filter_map(LeafName::as_dns));

    encoded.extend(if names.is_empty() { b"carrack issuance v1\0" } else { b"carrack issuance v2\0" });
    encoded.extend(head.0);
    for number in [sequence, index, recorded_at.0] {
        encoded.extend(number.to_be_bytes());
    }

    encoded.extend(issuance.serial.0);
    let kind = match *issuance.identity {
        Identity::Spiffe(_) => 1,
        Identity::LinkerdDns(_) => 2,
    };
    tagged(&mut encoded, kind, issuance.identity.to_string().as_bytes());
    grant(&mut encoded, &issuance.grant);
    encoded.extend(issuance.public_key.0);
    encoded.extend(issuance.certificate.0);
    encoded.extend(issuance.not_before.0.to_be_bytes());
    encoded.extend(issuance.not_after.0.to_be_bytes());
    encoded.extend(issuance.issuer.0);
    holder(&mut encoded, &issuance.holder);
    encoded.extend(issuance.deadline.0.to_be_bytes());

    if !names.is_empty() {
        encoded.extend(length(names.len()));
        names.iter().for_each(|name| bytes(&mut encoded, name.as_bytes()));
    }

    Digest::sha256(&encoded)
}

fn holder(encoded: &mut Vec<u8>, holder: &Holder) {
    match &holder.id {
        HolderId::Agent(node) => tagged(encoded, 1, node.as_str().as_bytes()),
        HolderId::Login(accessor) => tagged(encoded, 2, accessor.0.as_bytes()),
        HolderId::Server(node) => tagged(encoded, 3, &node.0.to_be_bytes()),
        HolderId::Pod(pod) => tagged(encoded, 4, pod.as_bytes()),
    }
    bytes(encoded, holder.slot.as_bytes());
}

fn grant(encoded: &mut Vec<u8>, grant: &Grant) {
    match grant {
        Grant::Token(accessor) => tagged(encoded, 1, accessor.0.as_bytes()),
        Grant::Review(review) => {
            tagged(encoded, 2, review.method.as_str().as_bytes());
            encoded.extend(review.digest.0);
        }
        Grant::Agent(node) => tagged(encoded, 3, node.as_str().as_bytes()),
        Grant::Server(node) => tagged(encoded, 4, &node.0.to_be_bytes()),
        Grant::ServiceAccount(account) => {
            tagged(encoded, 5, account.method.as_str().as_bytes());
            bytes(encoded, account.name.as_bytes());
        }
    }
}

fn tagged(encoded: &mut Vec<u8>, tag: u8, value: &[u8]) {
    encoded.push(tag);
    bytes(encoded, value);
}

fn bytes(encoded: &mut Vec<u8>, value: &[u8]) {
    encoded.extend(length(value.len()));
    encoded.extend(value);
}

fn length(count: usize) -> [u8; 4] {
    u32::try_from(count).expect("names and IDs have length limits far below 4 GiB").to_be_bytes()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sha2::{Digest as _, Sha256};

    use super::*;
    use crate::{
        access::acl::AccessorId,
        id::{KeyId, NodeId, Serial},
        issuance::Review,
        spiffe::Name,
    };

    fn name(text: &str) -> Name {
        Name::parse("name", text).unwrap()
    }

    fn example() -> Issuance {
        Issuance {
            serial: Serial([1; 20]),
            identity: Arc::new(Identity::Spiffe("spiffe://example.org/ns/default/dc/dc1/svc/web".parse().unwrap())),
            grant: Arc::new(Grant::Token(AccessorId(uuid::Uuid::from_u128(2)))),
            public_key: Digest([3; 32]),
            certificate: Digest([4; 32]),
            not_before: Timestamp(5),
            not_after: Timestamp(6),
            issuer: KeyId([7; 20]),
            holder: Arc::new(Holder { id: HolderId::Server(NodeId(8)), slot: "slot".into() }),
            deadline: Timestamp(9),
        }
    }

    fn link_of(issuance: &Issuance) -> Digest {
        link(&Digest([10; 32]), 11, 12, Timestamp(13), issuance, &BTreeSet::new())
    }

    #[test]
    fn link_is_the_hash_of_the_documented_encoding() {
        let text = b"spiffe://example.org/ns/default/dc/dc1/svc/web";
        let numbers = |values: [u64; 3]| values.map(u64::to_be_bytes).concat();
        let encoded = [
            b"carrack issuance v1\0".to_vec(),
            vec![10; 32],
            numbers([11, 12, 13]),
            vec![1; 20],
            [&[1, 0, 0, 0, 46], &text[..]].concat(),
            [&[1, 0, 0, 0, 16][..], &2_u128.to_be_bytes()].concat(),
            vec![3; 32],
            vec![4; 32],
            [5_u64.to_be_bytes(), 6_u64.to_be_bytes()].concat(),
            vec![7; 20],
            [&[3, 0, 0, 0, 8][..], &8_u64.to_be_bytes(), &[0, 0, 0, 4], b"slot"].concat(),
            9_u64.to_be_bytes().to_vec(),
        ];

        assert_eq!(link_of(&example()), Digest(Sha256::digest(encoded.concat()).into()));
        let pinned = "2870e776471eafa6f2e5dafc1cbb0c10d6f27b6c883a4f46b6720568b67a482c";
        assert_eq!(link_of(&example()).to_string(), pinned);
    }

    #[test]
    fn record_with_dns_names_uses_the_v2_encoding() {
        let names = ["web.internal", "db.internal"].map(|name| name.parse().unwrap()).into();
        let head = link(&Digest([10; 32]), 11, 12, Timestamp(13), &example(), &names);

        let pinned = "d41dafd3080ce59f1f517ef502b490eba23001b960df5704dc255be08589b3b6";
        assert_eq!(head.to_string(), pinned);
    }

    #[test]
    fn every_field_and_variant_changes_the_link() {
        let holder = |id, slot: &str| Arc::new(Holder { id, slot: slot.into() });
        let review = Review { method: name("k8s"), digest: Digest([2; 32]) };
        let all = [
            example(),
            Issuance { serial: Serial([2; 20]), ..example() },
            Issuance { identity: Arc::new(Identity::LinkerdDns(example().identity.to_string().into())), ..example() },
            Issuance { grant: Arc::new(Grant::Agent(name("a"))), ..example() },
            Issuance { grant: Arc::new(Grant::Review(Arc::new(review))), ..example() },
            Issuance { public_key: Digest([0; 32]), ..example() },
            Issuance { certificate: Digest([0; 32]), ..example() },
            Issuance { not_before: Timestamp(0), ..example() },
            Issuance { not_after: Timestamp(0), ..example() },
            Issuance { issuer: KeyId([0; 20]), ..example() },
            Issuance { holder: holder(HolderId::Server(NodeId(9)), "slot"), ..example() },
            Issuance { holder: holder(HolderId::Server(NodeId(8)), ""), ..example() },
            Issuance { holder: holder(HolderId::Agent(name("a")), "slot"), ..example() },
            Issuance { holder: holder(HolderId::Login(AccessorId(uuid::Uuid::nil())), "slot"), ..example() },
            Issuance { deadline: Timestamp(0), ..example() },
        ];

        let mut links: Vec<Digest> = all.iter().map(link_of).collect();
        let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
        for (head, sequence, index, at, names) in [
            (0, 11, 12, 13, names(&[])),
            (10, 0, 12, 13, names(&[])),
            (10, 11, 0, 13, names(&[])),
            (10, 11, 12, 0, names(&[])),
            (10, 11, 12, 13, names(&["a.b"])),
            (10, 11, 12, 13, names(&["a", "b"])),
        ] {
            links.push(link(&Digest([head; 32]), sequence, index, Timestamp(at), &example(), &names));
        }

        let count = links.len();
        links.sort();
        links.dedup();
        assert_eq!(links.len(), count);
    }
}
