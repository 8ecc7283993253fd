//! Writes a tree as block-style YAML. A string is quoted unless it is certain to be read as the same string.

use std::iter::repeat_n;

use super::{
    scalar::{Scalar, literal_value},
    tree::Node,
};

const INDENT_WIDTH: usize = 2;
/// YAML requires the `?` indicator before a key of more than 1,024 characters.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;
/// Each line of a block is indented, so a deeply nested block could be a hundred times larger than its text.
const BLOCK_INDENT_MAX: usize = 24;
/// Letters that have no glyph.
const HANGUL_FILLERS: [char; 4] = ['\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];

pub(super) fn document(root: &Node, yaml: &mut String) {
    write_node(root, 0, yaml);
    yaml.push('\n');
}

/// Returns whether `text` can be printed without escapes. The CLI replaces invisible characters in its output, which
/// would change a value.
pub(super) fn is_printable(text: &str) -> bool {
    text.chars().all(|character| matches!(character, '\n' | '\t') || is_visible(character))
}

fn is_visible(character: char) -> bool {
    match character {
        // These combining marks have no glyph.
        '\u{34f}' | '\u{17b4}' | '\u{17b5}' => false,
        _ if character.is_ascii() => !character.is_ascii_control(),
        _ if character.is_alphanumeric() => !HANGUL_FILLERS.contains(&character),
        // The no-break space and the emoji variation selector are common in comments.
        '\u{a0}' | '\u{fe0f}' => true,
        _ => character.escape_debug().len() == 1,
    }
}

/// Continues the current line with `node`. Its later lines start at column `indent`.
fn write_node(node: &Node, indent: usize, yaml: &mut String) {
    match node {
        Node::Scalar(Scalar::String(text)) if indent <= BLOCK_INDENT_MAX && can_be_block(text) => {
            write_block(text, indent, yaml)
        }
        Node::Scalar(scalar) => yaml.push_str(&inline(scalar)),

        Node::Sequence(items) if items.is_empty() => yaml.push_str("[]"),
        Node::Sequence(items) => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    start_line(indent, yaml);
                }
                yaml.push_str("- ");
                write_node(item, indent + INDENT_WIDTH, yaml);
            }
        }

        Node::Mapping(entries) if entries.is_empty() => yaml.push_str("{}"),
        Node::Mapping(entries) => {
            for (index, (key, value)) in entries.iter().enumerate() {
                if index > 0 {
                    start_line(indent, yaml);
                }
                write_entry(key, value, indent, yaml);
            }
        }
    }
}

fn write_entry(key: &Scalar, value: &Node, indent: usize, yaml: &mut String) {
    let key = inline(key);
    if key.len() > IMPLICIT_KEY_BYTES_MAX {
        yaml.extend(["? ", &key]);
        start_line(indent, yaml);
    } else {
        yaml.push_str(&key);
    }
    yaml.push(':');

    match value {
        Node::Sequence(items) if !items.is_empty() => start_line(indent + INDENT_WIDTH, yaml),
        Node::Mapping(entries) if !entries.is_empty() => start_line(indent + INDENT_WIDTH, yaml),
        _ => yaml.push(' '),
    }
    write_node(value, indent + INDENT_WIDTH, yaml);
}

fn start_line(indent: usize, yaml: &mut String) {
    yaml.push('\n');
    yaml.extend(repeat_n(' ', indent));
}

/// Returns whether `text` has several lines and fits a literal block without an indentation or keep indicator.
fn can_be_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n') && body.trim() == body && is_printable(body)
}

fn write_block(text: &str, indent: usize, yaml: &mut String) {
    yaml.push_str(if text.ends_with('\n') { "|" } else { "|-" });

    for line in text.lines() {
        start_line(if line.is_empty() { 0 } else { indent }, yaml);
        yaml.push_str(line);
    }
}

fn inline(scalar: &Scalar) -> String {
    match scalar {
        Scalar::String(text) if !can_be_plain(text) => quote(text),
        Scalar::String(text) | Scalar::Literal(text) => text.clone(),
        Scalar::Binary(encoded) => format!("!!binary {encoded}"),
    }
}

/// A string that starts with a digit is always quoted, because other tools may read it as a date or a number.
fn can_be_plain(text: &str) -> bool {
    let word = text.strip_prefix("--").unwrap_or(text);
    let has_safe_start = word.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/');
    let has_safe_bytes = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:=@$()".contains(&byte));

    has_safe_start && has_safe_bytes && !text.ends_with(':') && literal_value(text).is_none()
}

fn quote(text: &str) -> String {
    let mut quoted = String::from('"');

    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            _ if is_visible(character) => quoted.push(character),
            ..='\u{ffff}' => quoted.push_str(&format!("\\u{:04X}", u32::from(character))),
            _ => quoted.push_str(&format!("\\U{:08X}", u32::from(character))),
        }
    }

    quoted.push('"');
    quoted
}
