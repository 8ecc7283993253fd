//! Converts the CRLs that agents receive, and the CRL records that datacenters exchange.

use bytes::Bytes;
use carrack_authority::{
    id::FeatureLevel,
    revocation::crl::{
        Crl,
        sync::{CrlInventory, CrlItem},
    },
    time::Timestamp,
};

use super::wan::{MalformedMessage, der_from_wire, key_id_from_wire};
use crate::{
    agent,
    stored::{self, DecodeError, EncodeError, Kind, Schema},
};

pub fn crl_to_wire(crl: &Crl) -> agent::Crl {
    agent::Crl {
        signer: Bytes::copy_from_slice(&crl.signer.0),
        root: Bytes::copy_from_slice(&crl.root.0),
        number: crl.number,
        this_update_ms: crl.this_update.0,
        not_after_ms: crl.not_after.0,
        der: Bytes::from_owner(crl.der.clone()),
    }
}

pub fn crl_from_wire(crl: &agent::Crl) -> Result<Crl, MalformedMessage> {
    Ok(Crl {
        signer: key_id_from_wire("signer of a CRL", &crl.signer)?,
        root: key_id_from_wire("root of a CRL", &crl.root)?,
        number: crl.number,
        this_update: Timestamp(crl.this_update_ms),
        not_after: Timestamp(crl.not_after_ms),
        der: der_from_wire(&crl.der),
    })
}

pub fn inventory_to_wire(inventory: &CrlInventory) -> Result<Bytes, EncodeError> {
    stored::encode(Kind::CrlInventory, Schema::for_level(FeatureLevel::OLDEST), inventory).map(Bytes::from)
}

pub fn inventory_from_wire(bytes: &[u8]) -> Result<CrlInventory, DecodeError> {
    stored::decode(Kind::CrlInventory, bytes)
}

pub fn item_to_wire(item: &CrlItem) -> Result<Bytes, EncodeError> {
    stored::encode(Kind::CrlItem, Schema::for_level(FeatureLevel::OLDEST), item).map(Bytes::from)
}

pub fn item_from_wire(bytes: &[u8]) -> Result<CrlItem, DecodeError> {
    stored::decode(Kind::CrlItem, bytes)
}
