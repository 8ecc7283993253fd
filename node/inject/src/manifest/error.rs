//! The reasons for which a manifest is refused.

use super::{
    parse::{DEPTH_MAX, MEMORY_BYTES_MAX},
    workloads::PODS_MAX,
};
use crate::InjectError;

/// A problem in a manifest, with its location.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct ManifestError {
    /// Starts at 1. For a problem with a whole object, it is the first line of the document.
    pub line: usize,
    pub problem: ManifestProblem,
}

/// The cause of a [`ManifestError`].
#[derive(Debug, thiserror::Error)]
pub enum ManifestProblem {
    #[error("the input contains no objects; check the command that generated it")]
    Empty,
    #[error("invalid YAML or JSON: {0}")]
    Syntax(String),
    #[error("the input contains an unrendered template; render it first, for example with `helm template`")]
    Template,
    #[error("the document has too much nonstandard YAML; quote the items in brackets, and put a space before `#`")]
    NonstandardSyntax,
    #[error("kubectl accepts only a comment after `---`; move the rest to the next line")]
    ContentAfterSeparator,
    #[error("kubectl would ignore this content, because the document has ended; separate documents with `---`")]
    ContentAfterEnd,
    #[error("YAML parsers disagree on whether U+{0:04X} is a line break; write it as \\u{0:04X} in double quotes")]
    AmbiguousLineBreak(u32),
    #[error("the document is not a Kubernetes object; expected a mapping with `apiVersion` and `kind`")]
    NotAnObject,
    #[error("a key is a list or a mapping; put it in quotes")]
    CollectionKey,
    #[error("the value of the merge key `<<` must be a mapping or a list of mappings")]
    InvalidMerge,
    #[error("the value does not match its tag `!!{0}`; correct the value or remove the tag")]
    TagMismatch(String),
    #[error("an alias refers to a value that contains it; remove the alias")]
    RecursiveAlias,
    #[error("values are nested more than {DEPTH_MAX} levels deep; reduce the nesting")]
    TooDeep,
    #[error("the parsed input exceeds {} MiB; use fewer aliases, or split the file", MEMORY_BYTES_MAX >> 20)]
    TooLarge,
    #[error("the input has more than {PODS_MAX} annotated workloads; split the file")]
    TooManyPods,
    #[error("{object}: {cause}")]
    Pod { object: String, cause: Box<InjectError> },
    #[error("{object}: cannot add {path}, because its parent has the wrong type; check the object with kubectl")]
    Unpatchable { object: String, path: String },
}

impl ManifestProblem {
    pub(super) const fn at_line(self, line: usize) -> ManifestError {
        ManifestError { line, problem: self }
    }
}
