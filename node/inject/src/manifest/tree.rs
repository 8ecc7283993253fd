//! A parsed document. Unlike `serde_json::Value`, it keeps the order of keys and the spelling of numbers.

use serde_json::Value;

use super::scalar::Scalar;

/// A YAML value whose aliases and merge keys are expanded.
#[derive(Clone)]
pub(super) enum Node {
    Scalar(Scalar),
    Sequence(Vec<Node>),
    /// The keys are unique.
    Mapping(Vec<(Scalar, Node)>),
}

impl Node {
    /// Returns the value at a path of mapping keys.
    pub(super) fn get(&self, path: &[&str]) -> Option<&Self> {
        path.iter().try_fold(self, |node, name| {
            let Self::Mapping(entries) = node else { return None };
            entries.iter().find(|(key, _)| key.text() == *name).map(|(_, value)| value)
        })
    }

    /// Returns the text of the scalar at a path of mapping keys.
    pub(super) fn text(&self, path: &[&str]) -> Option<&str> {
        let Self::Scalar(scalar) = self.get(path)? else { return None };
        Some(scalar.text())
    }

    /// Returns the value at a path of mapping keys and sequence indexes.
    pub(super) fn find_mut(&mut self, path: &[impl AsRef<str>]) -> Option<&mut Self> {
        path.iter().map(AsRef::as_ref).try_fold(self, |node, name| match node {
            Self::Scalar(_) => None,
            Self::Sequence(items) => items.get_mut(name.parse::<usize>().ok()?),
            Self::Mapping(entries) => entries.iter_mut().find(|(key, _)| key.text() == name).map(|(_, value)| value),
        })
    }

    /// Applies the `add` operation of JSON Patch (RFC 6902). Returns `None` if `pointer` is not a valid target.
    pub(super) fn add(&mut self, pointer: &str, value: Self) -> Option<()> {
        let unescape = |segment: &str| segment.replace("~1", "/").replace("~0", "~");
        let mut path: Vec<_> = pointer.split('/').skip(1).map(unescape).collect();
        let name = path.pop()?;

        match self.find_mut(&path)? {
            Self::Scalar(_) => return None,
            Self::Sequence(items) if name == "-" => items.push(value),
            Self::Sequence(items) => {
                let index = name.parse().ok().filter(|index| *index <= items.len())?;
                items.insert(index, value);
            }
            Self::Mapping(entries) => match entries.iter_mut().find(|(key, _)| key.text() == name) {
                Some((_, existing)) => *existing = value,
                None => entries.push((Scalar::String(name), value)),
            },
        }
        Some(())
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Scalar(scalar) => scalar.to_json(),
            Self::Sequence(items) => items.iter().map(Self::to_json).collect(),
            Self::Mapping(entries) => entries.iter().map(|(key, value)| (key.to_key_name(), value.to_json())).collect(),
        }
    }
}

impl From<Value> for Node {
    fn from(value: Value) -> Self {
        match value {
            Value::String(text) => Self::Scalar(Scalar::String(text)),
            Value::Array(items) => Self::Sequence(items.into_iter().map(Self::from).collect()),
            Value::Object(fields) => {
                let mut entries: Vec<_> =
                    fields.into_iter().map(|(key, value)| (Scalar::String(key), value.into())).collect();

                // Readers look for the name of a container or volume on its first line.
                entries.sort_by_key(|(key, _)| key.text() != "name");
                Self::Mapping(entries)
            }
            literal => Self::Scalar(Scalar::Literal(literal.to_string())),
        }
    }
}
