//! Decodes the commands of a Raft log entry.

use carrack_authority::{Entry, audit::Origin};

use super::{DecodeError, Kind, decode};

/// Decodes an envelope of kind `Commands` or `AttributedCommands`. The list has the origin of each command, or is empty
/// if no command has one.
pub fn decode_entry(bytes: &[u8]) -> Result<(Entry, Vec<Option<Origin>>), DecodeError> {
    match decode(Kind::Commands, bytes) {
        Err(DecodeError::WrongKind { found, .. }) if found == Kind::AttributedCommands as u8 => {
            decode(Kind::AttributedCommands, bytes)
        }
        entry => Ok((entry?, Vec::new())),
    }
}
