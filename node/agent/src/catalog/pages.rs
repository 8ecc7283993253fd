//! Splits a report into messages that fit the server's size limit.

use std::net::IpAddr;

use carrack_authority::id::Revision;
use carrack_proto::{
    agent::{InstancePage, ReportHeader, ReportedInstance},
    convert::catalog::{encode_instance, key_to_wire},
};

use super::store::Snapshot;

/// Maximum size of a page's items. It leaves room for the header within the server's limit of 64 KiB.
const PAGE_BYTES_MAX: usize = 60 * 1024;
/// An upper bound for the protobuf tags and lengths around one item.
const ITEM_FRAMING_BYTES: usize = 16;

/// Encodes a report as one or more pages.
pub(super) fn paginate(snapshot: &Snapshot, based_on: Revision, address: IpAddr) -> Vec<InstancePage> {
    let mut pages = Pages::default();
    pages.current.header = Some(ReportHeader {
        based_on: based_on.0,
        address: address.to_string(),
        keeps_unlisted: snapshot.keeps_unlisted,
    });

    for (instance, secret, outputs) in &snapshot.instances {
        let reported = ReportedInstance {
            instance: encode_instance(instance),
            secret: secret.as_bytes().to_vec().into(),
            outputs: outputs.texts().to_vec(),
            is_address_unusable: snapshot.with_unusable_address.contains(&instance.definition.key()),
        };
        let output_bytes: usize = reported.outputs.iter().map(|text| text.len() + ITEM_FRAMING_BYTES).sum();

        pages.reserve(reported.instance.len() + reported.secret.len() + output_bytes).instances.push(reported);
    }

    for key in snapshot.removed.iter().map(key_to_wire) {
        pages.reserve(key.namespace.len() + key.id.len()).removed.push(key);
    }

    pages.finished.push(InstancePage { is_last: true, ..pages.current });
    pages.finished
}

#[derive(Default)]
struct Pages {
    finished: Vec<InstancePage>,
    current: InstancePage,
    current_bytes: usize,
}

impl Pages {
    /// Returns a page with room for an item of this size.
    fn reserve(&mut self, item_bytes: usize) -> &mut InstancePage {
        let framed_bytes = item_bytes + ITEM_FRAMING_BYTES;
        if self.current_bytes + framed_bytes > PAGE_BYTES_MAX {
            self.finished.push(std::mem::take(&mut self.current));
            self.current_bytes = 0;
        }

        self.current_bytes += framed_bytes;
        &mut self.current
    }
}
