//! Finds fields of Consul's objects that carrack does not know. Such a field could be a restriction, so it stops the
//! import until the operator accepts that it is ignored.

use std::collections::BTreeSet;

use carrack_client::import::Finding;
use serde_json::Value;

use super::planner::{Planner, Refusal, is_empty};

/// Maximum number of different unknown fields in a report. Any further one stops the import.
const FIELDS_MAX: usize = 64;

impl Planner<'_> {
    /// Calls `import` until `object` has no unknown field left, and records each field that it has removed.
    pub(super) fn without_unknown_fields<T>(
        &mut self,
        kind: &'static str,
        label: &str,
        mut object: Value,
        mut import: impl FnMut(&mut Self, Value) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let losses = self.report.losses.len();
        let warnings = self.report.warnings.len();
        let mut attempt = |planner: &mut Self, object: &Value| {
            planner.report.losses.truncate(losses);
            planner.report.warnings.truncate(warnings);
            import(planner, object.clone())
        };

        let mut result = attempt(self, &object);
        for _ in 0..FIELDS_MAX {
            let Err(Refusal::UnknownField { name, message }) = &result else { break };

            // A field that is unknown in one place can be a known restriction in another. The error changes only when
            // the unknown one is removed. Inner fields are tried first, so that they are not removed with an outer one.
            let mut parents = BTreeSet::new();
            find_parents(&object, name, &mut Vec::new(), &mut parents);
            let found = parents.iter().rev().find_map(|path| {
                let mut smaller = object.clone();
                let has_value = remove_at(&mut smaller, path, name);
                match attempt(self, &smaller) {
                    Err(Refusal::UnknownField { name: next_name, message: next_message })
                        if next_name == *name && next_message == *message =>
                    {
                        None
                    }
                    next => Some((smaller, has_value, next)),
                }
            });
            let Some((smaller, has_value, next)) = found else { break };

            let key = (kind, name.clone());
            if has_value && self.unknown_fields.len() == FIELDS_MAX && !self.unknown_fields.contains_key(&key) {
                break;
            }
            if has_value {
                self.unknown_fields.entry(key).or_insert_with(|| (label.into(), 0)).1 += 1;
            }

            object = smaller;
            result = next;
        }
        result
    }

    pub(super) fn report_unknown_fields(&mut self) {
        for ((kind, field), (first, count)) in std::mem::take(&mut self.unknown_fields) {
            let name = if count == 1 { first } else { format!("{first} and {} more", count - 1) };
            if self.export.options.ignored_fields.contains(&field) {
                self.lose(kind, &name, format!("the unknown field `{field:.64}` is ignored"));
            } else {
                let reason = format!(
                    "carrack does not know the field `{field:.64}`. If Consul's documentation shows that it does not \
                     restrict access, pass its name with --ignore-field"
                );
                self.report.conflicts.push(Finding::new(kind, &name, reason));
            }
        }
    }
}

/// Collects the paths of the objects that have the field `name`. A path omits the indexes of lists.
fn find_parents<'v>(value: &'v Value, name: &str, path: &mut Vec<&'v str>, parents: &mut BTreeSet<Vec<&'v str>>) {
    value.as_array().into_iter().flatten().for_each(|item| find_parents(item, name, path, parents));
    for (key, inner) in value.as_object().into_iter().flatten() {
        if key == name {
            parents.insert(path.clone());
        }
        path.push(key);
        find_parents(inner, name, path, parents);
        path.pop();
    }
}

/// Removes the field `name` from the objects at `path`. Returns whether any of them had a value in it.
fn remove_at(value: &mut Value, path: &[&str], name: &str) -> bool {
    match (value, path) {
        (Value::Array(items), _) => {
            let mut had_value = false;
            for item in items {
                had_value |= remove_at(item, path, name);
            }
            had_value
        }
        (Value::Object(fields), []) => fields.remove(name).is_some_and(|value| !is_empty(&value)),
        (Value::Object(fields), [key, rest @ ..]) => {
            fields.get_mut(*key).is_some_and(|inner| remove_at(inner, rest, name))
        }
        _ => false,
    }
}
