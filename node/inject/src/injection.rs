//! The result of injection: a JSON Patch (RFC 6902) with only `add` operations, and warnings.

use serde::Serialize;
use serde_json::Value;

use crate::field::Field;

/// Maximum number of warnings for one pod. One more line reports that others were omitted.
pub(crate) const WARNINGS_MAX: usize = 16;

/// One `add` operation. It inserts into a list, or sets a member of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "op", rename = "add")]
pub struct AddOperation {
    /// A JSON Pointer from the pod. A final `-` means the end of a list.
    pub path: String,
    pub value: Value,
}

/// The changes to one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Injection {
    /// The operations, which must be applied in order.
    pub operations: Vec<AddOperation>,
    /// One-line messages for the pod's author.
    pub warnings: Vec<String>,
}

impl Injection {
    /// Applies the operations.
    ///
    /// # Panics
    ///
    /// May panic if the patch was computed for a different pod.
    pub fn apply(&self, pod: &mut Value) {
        for AddOperation { path, value } in &self.operations {
            let (parent, token) = path.rsplit_once('/').expect("a path starts with a slash");

            match pod.pointer_mut(parent).expect("the patch was computed for a different pod") {
                Value::Array(items) if token == "-" => items.push(value.clone()),
                Value::Array(items) => items.insert(token.parse().expect("a list index is a number"), value.clone()),
                object => object[token.replace("~1", "/").replace("~0", "~")] = value.clone(),
            }
        }
    }

    /// Sets a member of an existing object.
    pub(crate) fn set(&mut self, field: &Field<'_>, value: Value) {
        self.operations.push(AddOperation { path: field.pointer.clone(), value });
    }

    /// Adds items at the start of a list, which may be absent. A patch can extend each list only once.
    pub(crate) fn prepend(&mut self, list: &Field<'_>, items: Vec<Value>) {
        self.insert(list, items, |index| format!("{}/{index}", list.pointer));
    }

    /// Like [`Self::prepend`], but adds the items at the end.
    pub(crate) fn append(&mut self, list: &Field<'_>, items: Vec<Value>) {
        self.insert(list, items, |_| format!("{}/-", list.pointer));
    }

    fn insert(&mut self, list: &Field<'_>, items: Vec<Value>, path_of: impl Fn(usize) -> String) {
        if list.value.is_null() {
            self.set(list, items.into());
            return;
        }

        for (index, value) in items.into_iter().enumerate() {
            self.operations.push(AddOperation { path: path_of(index), value });
        }
    }

    pub(crate) fn warn(&mut self, warning: String) {
        match self.warnings.len() {
            ..WARNINGS_MAX => self.warnings.push(warning),
            WARNINGS_MAX => self.warnings.push("further warnings about this pod are omitted".into()),
            _ => {}
        }
    }
}
