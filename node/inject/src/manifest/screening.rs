//! Refuses a huge list before it is parsed. The parser takes many seconds to reach the same conclusion.

use super::{
    error::{ManifestError, ManifestProblem},
    parse::MEMORY_BYTES_MAX,
    tree::Node,
};

/// A smaller input is parsed quickly, and gets the parser's more precise errors.
const SCREENED_BYTES_MIN: usize = 1 << 20;
/// More items than this cannot fit into the memory budget.
const ITEMS_MAX: usize = MEMORY_BYTES_MAX / size_of::<Node>();

pub(super) fn refuse_huge_lists(text: &str) -> Result<(), ManifestError> {
    if text.len() < SCREENED_BYTES_MIN {
        return Ok(());
    }

    let line_at = |offset: usize| 1 + text[..offset].matches('\n').count();

    let separators = text.match_indices("\n---").map(|(offset, _)| offset + 1);
    if let Some(offset) = [0].into_iter().chain(separators).find(|offset| starts_with_list(&text[*offset..])) {
        let separator_lines = usize::from(text[offset..].starts_with("---"));
        return Err(ManifestProblem::NotAnObject.at_line(line_at(offset) + separator_lines));
    }

    match find_excess_item(text) {
        Some(offset) => Err(ManifestProblem::TooLarge.at_line(line_at(offset))),
        None => Ok(()),
    }
}

/// Returns whether the first document of `text`, which may start with a separator, is a list.
fn starts_with_list(text: &str) -> bool {
    let lines = text.lines().skip(usize::from(text.starts_with("---")));
    let content = lines.map(str::trim_ascii_start).find(|line| !line.is_empty() && !line.starts_with('#'));

    content.is_some_and(|line| line == "-" || line.starts_with("- ") || line.starts_with('['))
}

/// Returns the offset at which the items in brackets exceed [`ITEMS_MAX`]. Brackets in strings count too, but the
/// strings would have to be several times as large as Kubernetes allows for an object.
fn find_excess_item(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    let mut items = 0;

    for (offset, byte) in text.as_bytes().iter().enumerate() {
        match byte {
            b'[' => depth += 1,
            b']' => depth = depth.saturating_sub(1),
            b',' if depth > 0 && items == ITEMS_MAX => return Some(offset),
            b',' if depth > 0 => items += 1,
            _ => {}
        }
    }
    None
}
