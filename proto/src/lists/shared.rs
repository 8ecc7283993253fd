//! A server's side of a list: the encoded updates of one version, which all streams share.

use bytes::Bytes;
use carrack_authority::{id::Revision, revocation::crl::CrlRecord};
use prost::Message;

use super::{DELTAS_MAX, delta::diff, document};
use crate::{
    agent::{FollowResponse, ListUpdate, Revoked, follow_response::Update},
    convert::crl::crl_to_wire,
};

/// The deltas of a list may take this much space even if the list is smaller.
const HISTORY_BYTES_MIN: usize = 4096;

/// The messages in which an agent receives lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListFormat {
    /// `Crl` and `Revoked`, which are always complete. An agent requests them after it has failed to rebuild a list.
    Plain,
    /// `ListUpdate`, which can contain only the changes.
    Deltas,
}

/// The versions that one stream has been sent. One cursor covers all lists that are sent together.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListCursor {
    sent: Revision,
}

impl ListCursor {
    pub const fn sent(&self) -> Revision {
        self.sent
    }

    /// Records that the stream has been sent the versions that were current at `revision`.
    pub fn advance(&mut self, revision: Revision) {
        self.sent = revision;
    }
}

/// One version of a list. Each of its updates is an encoded [`FollowResponse`] without a number or a revision.
#[derive(Debug, PartialEq, Eq)]
pub struct SharedList {
    revision: Revision,
    document: Bytes,
    plain: Bytes,
    complete: Bytes,
    history: DeltaHistory,
}

impl SharedList {
    pub fn from_crl(record: &CrlRecord, previous: Option<&Self>) -> Self {
        let crl = crl_to_wire(&record.crl);
        Self::new(record.modified, crl.signer.clone(), document::encode_crl(record).into(), Update::Crl(crl), previous)
    }

    pub fn from_revoked(revision: Revision, revoked: &Revoked, previous: Option<&Self>) -> Self {
        let plain = Update::Revoked(revoked.clone());
        Self::new(revision, Bytes::new(), document::encode_revoked(revoked).into(), plain, previous)
    }

    fn new(revision: Revision, crl_signer: Bytes, document: Bytes, plain: Update, previous: Option<&Self>) -> Self {
        let header = ListUpdate { crl_signer, digest: document::digest(&document), ..ListUpdate::default() };
        let complete = encode(Update::List(ListUpdate { complete: Some(document.clone()), ..header.clone() }));

        let history = previous.map(|previous| {
            let deltas = vec![diff(&previous.document, &document)];
            let update = encode(Update::List(ListUpdate { deltas, ..header }));
            previous.history.with_update(previous.revision, &update, complete.len().max(HISTORY_BYTES_MIN))
        });

        Self { revision, document, plain: encode(plain), complete, history: history.unwrap_or_default() }
    }

    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the update for a stream that has not been sent this version. It copies no bytes.
    pub fn update_for(&self, cursor: &ListCursor, format: ListFormat) -> Bytes {
        match format {
            ListFormat::Plain => self.plain.clone(),
            ListFormat::Deltas => self.history.since(cursor).unwrap_or_else(|| self.complete.clone()),
        }
    }
}

fn encode(update: Update) -> Bytes {
    FollowResponse { update: Some(update), ..FollowResponse::default() }.encode_to_vec().into()
}

/// The latest deltas of a list.
#[derive(Debug, Default, PartialEq, Eq)]
struct DeltaHistory {
    /// One update for each delta, oldest first. Protobuf merges concatenated messages, so a suffix decodes as a single
    /// update with all of its deltas and the last digest.
    updates: Bytes,
    /// The revision of each earlier version, oldest first, and the length of the suffix that brings it up to date.
    suffixes: Vec<(Revision, usize)>,
}

impl DeltaHistory {
    /// Appends the update for the version `base`, and drops the oldest updates that exceed the limits.
    fn with_update(&self, base: Revision, update: &[u8], bytes_max: usize) -> Self {
        let recent = &self.suffixes[self.suffixes.len().saturating_sub(DELTAS_MAX - 1)..];
        let mut suffixes: Vec<_> = recent.iter().map(|(revision, length)| (*revision, length + update.len())).collect();
        suffixes.push((base, update.len()));
        suffixes.retain(|(_, length)| *length <= bytes_max);

        let Some((_, longest)) = suffixes.first() else { return Self::default() };
        let kept = self.suffix(longest - update.len());
        Self { updates: [&kept[..], update].concat().into(), suffixes }
    }

    fn since(&self, cursor: &ListCursor) -> Option<Bytes> {
        let (_, length) = self.suffixes.iter().rfind(|(revision, _)| *revision <= cursor.sent)?;
        Some(self.suffix(*length))
    }

    fn suffix(&self, length: usize) -> Bytes {
        self.updates.slice(self.updates.len() - length..)
    }
}
