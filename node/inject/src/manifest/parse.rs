//! Builds the tree of one document from parser events, with kubectl's rules for merge keys and duplicate keys.
//!
//! Deserializing with serde would lose the spelling and the quoting of scalars, which determine their type.

use std::collections::BTreeMap;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StrInput, options};

use super::{
    dialect,
    documents::Document,
    error::{ManifestError, ManifestProblem},
    scalar::Scalar,
    tree::Node,
};

/// Maximum nesting depth after aliases are expanded. It bounds every recursion over a [`Node`].
pub(super) const DEPTH_MAX: usize = 128;
/// Maximum size of all trees of one manifest, including the copies for anchors and aliases.
pub(super) const MEMORY_BYTES_MAX: usize = 128 << 20;
/// Maximum length of a key. The default is the YAML limit of 1,024, which does not apply to JSON.
const KEY_CHARACTERS_MAX: usize = 64 << 10;
/// Maximum number of duplicate keys that are reported for one document.
const DUPLICATE_KEY_WARNINGS_MAX: usize = 10;

pub(super) struct ParsedDocument {
    pub root: Node,
    pub duplicate_key_warnings: Vec<String>,
}

/// Returns `None` if the document is empty or null.
pub(super) fn parse(
    document: &Document<'_>,
    budget: &mut MemoryBudget,
) -> Result<Option<ParsedDocument>, ManifestError> {
    let yaml = dialect::to_standard_yaml(document)?;

    let mut builder = TreeBuilder {
        events: Parser::new_from_str_with_options(&yaml, options! { simple_key_max_lookahead: KEY_CHARACTERS_MAX }),
        lines_before: document.first_line - 1,
        line: document.first_line,
        anchors: BTreeMap::new(),
        budget,
        duplicate_key_warnings: Vec::new(),
    };
    let root = builder.read_root().map_err(|problem| locate(problem, document, builder.line))?;

    let root = root.filter(|root| !matches!(root, Node::Scalar(scalar) if scalar.to_json().is_null()));
    Ok(root.map(|root| ParsedDocument { root, duplicate_key_warnings: builder.duplicate_key_warnings }))
}

/// Adds the line to a problem, and recognizes the syntax errors that template directives cause.
fn locate(problem: ManifestProblem, document: &Document<'_>, line: usize) -> ManifestError {
    let text = document.text.lines().nth(line.saturating_sub(document.first_line)).unwrap_or_default();
    let has_directive = text.split_once("{{").is_some_and(|(before, _)| !before.contains(['"', '\'', '#']));

    match problem {
        ManifestProblem::Syntax(_) | ManifestProblem::CollectionKey if has_directive => {
            ManifestProblem::Template.at_line(line)
        }
        _ => problem.at_line(line),
    }
}

/// Enforces [`MEMORY_BYTES_MAX`] and [`DEPTH_MAX`].
#[derive(Default)]
pub(super) struct MemoryBudget {
    used_bytes: usize,
}

impl MemoryBudget {
    fn charge_node(&mut self, text: &str, depth: usize) -> Result<(), ManifestProblem> {
        if depth > DEPTH_MAX {
            return Err(ManifestProblem::TooDeep);
        }

        self.used_bytes += size_of::<Node>() + text.len();
        if self.used_bytes > MEMORY_BYTES_MAX { Err(ManifestProblem::TooLarge) } else { Ok(()) }
    }

    fn charge_tree(&mut self, node: &Node, depth: usize) -> Result<(), ManifestProblem> {
        self.charge_node(node.text(&[]).unwrap_or_default(), depth)?;

        match node {
            Node::Scalar(_) => Ok(()),
            Node::Sequence(items) => items.iter().try_for_each(|item| self.charge_tree(item, depth + 1)),
            Node::Mapping(entries) => entries.iter().try_for_each(|(key, value)| {
                self.charge_node(key.text(), depth + 1)?;
                self.charge_tree(value, depth + 1)
            }),
        }
    }
}

struct TreeBuilder<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// The number of lines in the manifest before this document.
    lines_before: usize,
    /// The line of the latest event or syntax error in the manifest.
    line: usize,
    anchors: BTreeMap<usize, Node>,
    budget: &'a mut MemoryBudget,
    duplicate_key_warnings: Vec<String>,
}

impl<'a> TreeBuilder<'a> {
    fn read_root(&mut self) -> Result<Option<Node>, ManifestProblem> {
        let mut root = None;

        while let Some(event) = self.next_child()? {
            if root.is_some() {
                return Err(ManifestProblem::ContentAfterEnd);
            }
            root = Some(self.read_node(&event, 0)?);
        }
        Ok(root)
    }

    /// Returns the first event of the next node, or `None` at the end of the current collection or of the text.
    fn next_child(&mut self) -> Result<Option<Event<'a>>, ManifestProblem> {
        for outcome in &mut self.events {
            let (event, span) = outcome.map_err(|error| {
                self.line = self.lines_before + error.marker().line();
                ManifestProblem::Syntax(error.info())
            })?;

            if matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
                break;
            }
            if event.is_node() {
                self.line = self.lines_before + span.start.line();
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn read_node(&mut self, event: &Event<'_>, depth: usize) -> Result<Node, ManifestProblem> {
        self.budget.charge_node(event.scalar().map_or("", |(text, _)| text), depth)?;

        let node = match event {
            Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, tag: None, .. } => {
                Node::Scalar(Scalar::Literal("null".into()))
            }
            Event::Scalar { value, style, .. } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. });
                Node::Scalar(Scalar::resolve(value, is_plain, event.tag())?)
            }
            Event::SequenceStart { .. } => self.read_sequence(depth + 1)?,
            Event::MappingStart { .. } => self.read_mapping(depth + 1)?,
            alias => self.expand_alias(alias, depth)?,
        };

        if let Some(anchor) = event.anchor_id() {
            self.budget.charge_tree(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn expand_alias(&mut self, alias: &Event<'_>, depth: usize) -> Result<Node, ManifestProblem> {
        // The parser refuses undefined anchors, so a missing one belongs to an unfinished collection.
        let target = alias.alias_id().and_then(|anchor| self.anchors.get(&anchor));
        let target = target.ok_or(ManifestProblem::RecursiveAlias)?;

        self.budget.charge_tree(target, depth)?;
        Ok(target.clone())
    }

    fn read_sequence(&mut self, depth: usize) -> Result<Node, ManifestProblem> {
        let mut items = Vec::new();
        while let Some(event) = self.next_child()? {
            items.push(self.read_node(&event, depth)?);
        }
        Ok(Node::Sequence(items))
    }

    fn read_mapping(&mut self, depth: usize) -> Result<Node, ManifestProblem> {
        let mut mapping = MappingBuilder::default();
        let mut key_lines = BTreeMap::new();

        while let Some(key_event) = self.next_child()? {
            let line = self.line;
            let Node::Scalar(key) = self.read_node(&key_event, depth)? else {
                return Err(ManifestProblem::CollectionKey);
            };

            let value_event = self.next_child()?.ok_or_else(|| ManifestProblem::Syntax("a key has no value".into()))?;
            let value = self.read_node(&value_event, depth)?;

            if is_merge_key(&key_event) {
                mapping.merge(value)?;
                continue;
            }

            if let Some(earlier_line) = key_lines.insert(key.to_key_name(), line)
                && self.duplicate_key_warnings.len() < DUPLICATE_KEY_WARNINGS_MAX
            {
                let name = key.text();
                let warning =
                    format!("line {line}: the duplicate key `{name}` replaces the one on line {earlier_line}");
                self.duplicate_key_warnings.push(warning);
            }
            mapping.set(key, value);
        }
        Ok(Node::Mapping(mapping.entries))
    }
}

fn is_merge_key(event: &Event<'_>) -> bool {
    let Some(("<<", style)) = event.scalar() else { return false };

    match event.tag() {
        Some(tag) => matches!(tag.original().as_str(), "!" | "!!merge" | "!<tag:yaml.org,2002:merge>"),
        None => matches!(style, ScalarStyle::Plain { .. }),
    }
}

/// Collects entries in order. A repeated key keeps its first position and takes its last value.
#[derive(Default)]
struct MappingBuilder {
    entries: Vec<(Scalar, Node)>,
    positions: BTreeMap<String, usize>,
}

impl MappingBuilder {
    fn set(&mut self, key: Scalar, value: Node) {
        let position = *self.positions.entry(key.to_key_name()).or_insert(self.entries.len());

        match self.entries.get_mut(position) {
            Some(entry) => *entry = (key, value),
            None => self.entries.push((key, value)),
        }
    }

    /// Contrary to the YAML specification, kubectl lets a merge replace the keys above it.
    fn merge(&mut self, value: Node) -> Result<(), ManifestProblem> {
        let sources = if let Node::Sequence(items) = value { items } else { vec![value] };

        // The first mapping in a list has the highest precedence.
        for source in sources.into_iter().rev() {
            let Node::Mapping(entries) = source else { return Err(ManifestProblem::InvalidMerge) };
            for (key, value) in entries {
                self.set(key, value);
            }
        }
        Ok(())
    }
}
