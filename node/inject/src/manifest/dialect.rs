//! Translates the syntax that kubectl accepts into the YAML 1.2 that the parser expects. Line numbers stay the same.

use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StructureStyle};

use super::{
    documents::Document,
    error::{ManifestError, ManifestProblem},
};

/// Maximum number of replacements in one document. Each one parses the document again.
const REPLACEMENTS_MAX: usize = 64;
/// Line breaks in YAML 1.1, but ordinary characters in YAML 1.2.
const AMBIGUOUS_LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];
const FLOW_ITEM_ENDS: [char; 3] = [',', ']', '}'];

struct Replacement {
    bytes: Range<usize>,
    text: String,
}

pub(super) fn to_standard_yaml(document: &Document<'_>) -> Result<String, ManifestError> {
    if document.is_json {
        return Ok(escape_json(document.text));
    }
    check_line_breaks(document)?;

    // kubectl terminates the last line, which affects a block scalar there.
    let mut yaml: String = document.text.lines().flat_map(|line| [line, "\n"]).collect();
    let mut replacements = 0;

    while let Some(replacement) = first_replacement(&yaml) {
        if replacements == REPLACEMENTS_MAX {
            let line = document.first_line + yaml[..replacement.bytes.start].matches('\n').count();
            return Err(ManifestProblem::NonstandardSyntax.at_line(line));
        }

        yaml.replace_range(replacement.bytes, &replacement.text);
        replacements += 1;
    }
    Ok(yaml)
}

/// Escapes the characters that JSON allows in a string, but YAML does not.
fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}' => {
                escaped.push_str(&format!("\\u{:04X}", u32::from(character)))
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

fn check_line_breaks(document: &Document<'_>) -> Result<(), ManifestError> {
    for (number, line) in (document.first_line..).zip(document.text.lines()) {
        if let Some(character) = line.chars().find(|character| AMBIGUOUS_LINE_BREAKS.contains(character)) {
            return Err(ManifestProblem::AmbiguousLineBreak(character.into()).at_line(number));
        }
    }
    Ok(())
}

/// Stops at a syntax error that has no replacement. The caller reports it when it builds the tree.
fn first_replacement(yaml: &str) -> Option<Replacement> {
    let mut open_collections = Vec::new();

    for outcome in Parser::new_from_str(yaml) {
        let (event, span) = match outcome {
            Ok(parsed) => parsed,
            Err(error) => return replacement_for_error(yaml, error.marker().byte_offset()?),
        };

        match event {
            Event::SequenceStart { style, .. } | Event::MappingStart { style, .. } => open_collections.push(style),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                open_collections.pop();
            }
            Event::Scalar { style: ScalarStyle::Plain { implicit: false, .. }, .. } => {
                if matches!(open_collections.last(), Some(StructureStyle::Flow))
                    && let Some(replacement) = replacement_for_flow_scalar(yaml, span.byte_range()?)
                {
                    return Some(replacement);
                }
            }
            _ => {}
        }
    }
    None
}

/// kubectl accepts the dash in `[wget, -O, -]`, and the comment in `"a"#comment`.
fn replacement_for_error(yaml: &str, offset: usize) -> Option<Replacement> {
    let (before, rest) = yaml.split_at_checked(offset)?;

    let text = match rest.split_at_checked(1)? {
        ("-", after) if after.starts_with(FLOW_ITEM_ENDS) => "'-'",
        ("#", _) if before.ends_with(['"', '\'', ']', '}', ',']) => " #",
        _ => return None,
    };
    Some(Replacement { bytes: offset..offset + 1, text: text.into() })
}

/// kubectl reads the item in `[?a]` as a key, and the one in `[a:]` as a string. YAML 1.2 does the opposite.
fn replacement_for_flow_scalar(yaml: &str, bytes: Range<usize>) -> Option<Replacement> {
    if let Some(key) = yaml.get(bytes.clone())?.strip_prefix('?') {
        return Some(Replacement { bytes, text: format!("? {key}") });
    }

    let after_colon = yaml[bytes.end..].trim_ascii_start().strip_prefix(':')?;
    if !after_colon.starts_with(FLOW_ITEM_ENDS) {
        return None;
    }

    let bytes = bytes.start..yaml.len() - after_colon.len();
    let text = format!("'{}'", yaml[bytes.clone()].replace('\'', "''"));
    Some(Replacement { bytes, text })
}
