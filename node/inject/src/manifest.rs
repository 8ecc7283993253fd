//! Injects the sidecars into a file of Kubernetes objects, for `carrack inject`.
//!
//! Everything outside of the patch must mean the same to kubectl afterwards. An unpatched YAML document is therefore
//! copied. Other documents are rewritten from a tree that keeps the spelling of every scalar that is not a string.

mod dialect;
mod documents;
mod error;
mod parse;
mod scalar;
mod screening;
mod shared_accounts;
mod tree;
mod workloads;
mod write;

use self::{documents::Document, parse::MemoryBudget, tree::Node, workloads::WorkloadPatcher};
use crate::Settings;

pub use self::error::{ManifestError, ManifestProblem};

/// Maximum size of a manifest file. The caller enforces it while reading.
pub const INPUT_BYTES_MAX: usize = 16 << 20;

/// A manifest whose annotated pods have the sidecars.
#[derive(Debug)]
pub struct InjectedManifest {
    /// Every object of the input, in order. Control characters and invisible characters are escaped.
    pub yaml: String,
    pub warnings: Vec<String>,
}

/// Patches the annotated pods and pod templates in YAML or JSON text with LF line endings.
pub fn inject(text: &str, settings: &Settings) -> Result<InjectedManifest, ManifestError> {
    screening::refuse_huge_lists(text)?;

    let mut manifest = InjectedManifest { yaml: String::new(), warnings: Vec::new() };
    let mut patcher = WorkloadPatcher::new(settings);
    let mut budget = MemoryBudget::default();

    for document in documents::split(text)? {
        manifest.append(&document, &mut patcher, &mut budget)?;
    }
    if manifest.yaml.is_empty() {
        return Err(ManifestProblem::Empty.at_line(1));
    }

    manifest.warnings.extend(patcher.into_warnings());
    Ok(manifest)
}

impl InjectedManifest {
    fn append(
        &mut self,
        document: &Document<'_>,
        patcher: &mut WorkloadPatcher<'_>,
        budget: &mut MemoryBudget,
    ) -> Result<(), ManifestError> {
        let Some(mut parsed) = parse::parse(document, budget)? else { return Ok(()) };
        if !matches!(parsed.root, Node::Mapping(_)) {
            return Err(ManifestProblem::NotAnObject.at_line(document.first_line));
        }

        let is_patched = patcher.patch(&mut parsed.root).map_err(|problem| problem.at_line(document.first_line))?;

        // The first document needs a separator too, because kubectl reads input that starts with `{` as JSON.
        self.yaml.push_str("---\n");

        if is_patched || document.is_json || !write::is_printable(document.text) {
            self.append_lines(document.leading_comments().filter(|comment| write::is_printable(comment)));
            write::document(&parsed.root, &mut self.yaml);
            self.warnings.extend(parsed.duplicate_key_warnings);
        } else {
            self.append_lines(document.text.lines());
        }
        Ok(())
    }

    fn append_lines<'a>(&mut self, lines: impl Iterator<Item = &'a str>) {
        self.yaml.extend(lines.flat_map(|line| [line, "\n"]));
    }
}

#[cfg(test)]
mod tests;
