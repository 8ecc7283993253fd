//! A computed delta rebuilds its target, and an agent accepts a rebuilt CRL only with a valid signature. An update is
//! tried unchanged, and with its digest corrected so that mutations reach the list decoders.

#![no_main]

use std::sync::LazyLock;

use carrack_authority::{
    key::Der,
    x509::{SignedCertificate, crl::CrlContents},
};
use carrack_fuzz::{accepted, fixed_root, trust_domain};
use carrack_proto::{
    agent::{Bundle, Delta, ListUpdate, Phase, Root},
    convert::{agent::bundle_from_wire, wan::der_to_wire},
    lists::{
        ListReceiver, ReceivedList,
        delta::{apply, diff},
    },
};
use libfuzzer_sys::fuzz_target;
use prost::Message;

/// A few deltas can describe a very large document, which would slow down the fuzzer.
const DOCUMENT_BYTES_MAX: usize = 64 * 1024;

static ROOT: LazyLock<SignedCertificate> = LazyLock::new(fixed_root);
static RECEIVER: LazyLock<ListReceiver> = LazyLock::new(new_receiver);

fuzz_target!(|input: &[u8]| {
    let (base, target) = input.split_at(input.len() / 2);
    check_round_trip(base, target);

    let Some(update) = accepted(ListUpdate::decode(input)) else { return };
    let mut receiver = RECEIVER.clone();
    receive(&mut receiver, &update);

    // Send the complete list and the deltas separately, as a server does.
    let ListUpdate { crl_signer, deltas, complete: Some(base), .. } = update else { return };
    let header = |document: &[u8]| ListUpdate {
        crl_signer: crl_signer.clone(),
        digest: Der::from(document).digest().0.to_vec().into(),
        ..ListUpdate::default()
    };
    receive(&mut receiver, &ListUpdate { complete: Some(base.clone()), ..header(&base) });

    if let Some(target) = apply_all(&base, &deltas) {
        assert!(deltas.is_empty() || target.len() <= DOCUMENT_BYTES_MAX, "a delta exceeded the size limit");
        check_round_trip(&base, &target);
        receive(&mut receiver, &ListUpdate { deltas, ..header(&target) });
    }
});

fn check_round_trip(base: &[u8], target: &[u8]) {
    assert_eq!(apply(base, &diff(base, target), target.len()).as_deref(), Ok(target));
}

fn apply_all(base: &[u8], deltas: &[Delta]) -> Option<Vec<u8>> {
    deltas.iter().try_fold(base.to_vec(), |document, delta| accepted(apply(&document, delta, DOCUMENT_BYTES_MAX)))
}

fn receive(receiver: &mut ListReceiver, update: &ListUpdate) {
    if let Some(ReceivedList::Crl(crl)) = accepted(receiver.receive(update))
        && !update.deltas.is_empty()
    {
        let signed = CrlContents::read_signed_by(crl.der.as_bytes(), &ROOT.facts).expect("a forged CRL was accepted");
        assert_eq!((crl.number, crl.this_update), (signed.number, signed.this_update));
    }
}

/// Returns a receiver that trusts [`ROOT`].
fn new_receiver() -> ListReceiver {
    let root = Root { certificate: der_to_wire(&ROOT.der), phase: Phase::Active.into(), ..Root::default() };
    let bundle = Bundle {
        cluster_id: vec![0; 16].into(),
        trust_domain: trust_domain().to_string(),
        primary: "dc1".into(),
        roots: vec![root],
        ..Bundle::default()
    };

    let mut receiver = ListReceiver::default();
    receiver.set_bundle(&bundle_from_wire(bundle).expect("the trust bundle is invalid"));
    receiver
}
