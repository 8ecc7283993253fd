//! Computes and applies the difference between two byte strings. A CRL must be rebuilt bit for bit, whichever provider
//! encoded it, so this code does not interpret the bytes.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ListError;
use crate::agent::{Delta, Edit};

/// The length of the shortest copy. Any block of a list's entries contains enough of a random serial number to be
/// unique.
const BLOCK_BYTES: usize = 32;
/// Maximum number of failed lookups for one delta, after which the rest is a literal. A new entry causes about 50.
const MISSES_MAX: usize = 1 << 18;

/// Returns the edits that turn `base` into `target`.
pub fn diff(base: &[u8], target: &[u8]) -> Delta {
    let offsets: BTreeMap<&[u8], usize> = base.chunks(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)).collect();
    let mut edits = Vec::new();
    let mut literal_start = 0;
    let mut position = 0;
    let mut misses = 0;

    while misses < MISSES_MAX
        && let Some(block) = target.get(position..position + BLOCK_BYTES)
    {
        let Some(&offset) = offsets.get(block) else {
            position += 1;
            misses += 1;
            continue;
        };

        let before = count_equal(base[..offset].iter().rev(), target[literal_start..position].iter().rev());
        let after = common_prefix_length(&base[offset..], &target[position..]);
        edits.push(Edit {
            literal: Bytes::copy_from_slice(&target[literal_start..position - before]),
            copy_offset: (offset - before) as u64,
            copy_length: (before + after) as u64,
        });

        position += after;
        literal_start = position;
    }

    if literal_start < target.len() {
        edits.push(Edit { literal: Bytes::copy_from_slice(&target[literal_start..]), ..Edit::default() });
    }
    Delta { edits }
}

fn common_prefix_length(left: &[u8], right: &[u8]) -> usize {
    let blocks = count_equal(left.as_chunks::<BLOCK_BYTES>().0.iter(), right.as_chunks::<BLOCK_BYTES>().0.iter());
    let start = blocks * BLOCK_BYTES;
    start + count_equal(left[start..].iter(), right[start..].iter())
}

/// Counts the items before the first difference.
fn count_equal<T: PartialEq>(left: impl Iterator<Item = T>, right: impl Iterator<Item = T>) -> usize {
    left.zip(right).take_while(|(left, right)| left == right).count()
}

/// Applies a delta to `base`. Fails if the result would be longer than `bytes_max`.
pub fn apply(base: &[u8], delta: &Delta, bytes_max: usize) -> Result<Vec<u8>, ListError> {
    let mut parts = Vec::new();
    let mut length = 0;

    for edit in &delta.edits {
        let copied = copied_bytes(base, edit).ok_or(ListError::OutOfRange)?;
        length += edit.literal.len() + copied.len();
        if length > bytes_max {
            return Err(ListError::TooLarge { limit: bytes_max, unit: "bytes" });
        }
        parts.extend([&edit.literal[..], copied]);
    }

    Ok(parts.concat())
}

fn copied_bytes<'a>(base: &'a [u8], edit: &Edit) -> Option<&'a [u8]> {
    let offset = usize::try_from(edit.copy_offset).ok()?;
    let length = usize::try_from(edit.copy_length).ok()?;
    base.get(offset..)?.get(..length)
}
