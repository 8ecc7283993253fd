//! Selects the update of the revoked leaves that one stream needs.

use carrack_proto::lists::{ListCursor, ListFormat, SharedList};

use super::response_body::StreamMessage;

/// The version of the revoked leaves that one stream was last sent.
#[derive(Default)]
pub(super) struct RevokedCursor {
    /// The subscription that received that version. Any other one receives the complete list.
    number: u32,
    cursor: ListCursor,
}

impl RevokedCursor {
    pub(super) fn unsubscribe(&mut self, number: u32) {
        if self.number == number {
            *self = Self::default();
        }
    }

    pub(super) fn next(&mut self, number: u32, list: &SharedList, format: ListFormat) -> StreamMessage {
        if self.number != number {
            *self = Self { number, cursor: ListCursor::default() };
        }

        let update = list.update_for(&self.cursor, format);
        self.cursor.advance(list.revision());
        StreamMessage::from_shared(number, list.revision(), update)
    }
}
