//! Splits a manifest into documents. Like kubectl, it splits at `---` lines before it parses any YAML.

use serde::de::IgnoredAny;

use super::error::{ManifestError, ManifestProblem};

/// The text of one YAML document or JSON object.
pub(super) struct Document<'a> {
    pub text: &'a str,
    /// The line of the manifest on which `text` starts, counted from 1.
    pub first_line: usize,
    pub is_json: bool,
}

impl Document<'_> {
    /// Returns the comments above the content, such as Helm's `# Source:`.
    pub(super) fn leading_comments(&self) -> impl Iterator<Item = &str> {
        let lines = self.text.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.take_while(|line| line.starts_with('#'))
    }
}

pub(super) fn split(text: &str) -> Result<Vec<Document<'_>>, ManifestError> {
    let mut documents = Vec::new();
    let mut first_line = 1;
    let mut start = 0;
    let mut offset = 0;

    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        if is_separator(line, number)? {
            split_section(&text[start..offset], first_line, &mut documents)?;
            start = offset + line.len();
            first_line = number + 1;
        }
        offset += line.len();
    }

    split_section(&text[start..], first_line, &mut documents)?;
    Ok(documents)
}

fn is_separator(line: &str, number: usize) -> Result<bool, ManifestError> {
    let Some(rest) = line.strip_prefix("---").map(str::trim) else { return Ok(false) };

    if !rest.is_empty() && !rest.starts_with('#') {
        return Err(ManifestProblem::ContentAfterSeparator.at_line(number));
    }
    Ok(true)
}

/// Splits the text between two separators into its leading JSON objects and one YAML document.
fn split_section<'a>(
    mut text: &'a str,
    mut first_line: usize,
    documents: &mut Vec<Document<'a>>,
) -> Result<(), ManifestError> {
    while let Some(length) = leading_json_length(text) {
        let (object, rest) = text.split_at(length);
        documents.push(Document { text: object, first_line, is_json: true });

        first_line += object.matches('\n').count();
        text = rest;

        // A separator directly after an object is not at the start of a line, but would be in the output.
        let (line, following_lines) = text.split_once('\n').unwrap_or((text, ""));
        if is_separator(line, first_line)? {
            first_line += 1;
            text = following_lines;
        }
    }

    if !text.trim_ascii().is_empty() {
        documents.push(Document { text, first_line, is_json: false });
    }
    Ok(())
}

/// Returns the length of the JSON object at the start of `text`, with the white space around it.
fn leading_json_length(text: &str) -> Option<usize> {
    if !text.trim_ascii_start().starts_with('{') {
        return None;
    }

    // Invalid JSON may be YAML in flow style. If it is not, the YAML parser reports the error.
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;

    let rest = text[values.byte_offset()..].trim_ascii_start();
    Some(text.len() - rest.len())
}
