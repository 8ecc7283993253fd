//! A cursor into a pod's JSON. As in Kubernetes, `null` is the same as an absent field.

use serde_json::Value;

use crate::InjectError;

/// A value and its location.
#[derive(Clone, Debug)]
pub(crate) struct Field<'a> {
    /// `null` if the field is absent.
    pub(crate) value: &'a Value,
    /// A JSON Pointer (RFC 6901) from the pod.
    pub(crate) pointer: String,
}

impl<'a> Field<'a> {
    pub(crate) fn root(value: &'a Value) -> Self {
        Self { value, pointer: String::new() }
    }

    pub(crate) fn member(&self, key: &str) -> Self {
        let token = key.replace('~', "~0").replace('/', "~1");
        Self { value: &self.value[key], pointer: format!("{}/{token}", self.pointer) }
    }

    /// Returns the items of a list. An absent list is empty.
    pub(crate) fn items(&self) -> Result<impl Iterator<Item = Self> + use<'a>, InjectError> {
        let items = match self.value {
            Value::Null => &[],
            Value::Array(items) => items.as_slice(),
            _ => return Err(self.invalid("a list")),
        };

        let list_pointer = self.pointer.clone();
        let locate = move |(index, value)| Self { value, pointer: format!("{list_pointer}/{index}") };
        Ok(items.iter().enumerate().map(locate))
    }

    /// Returns the string `key` of each item in a list that has one.
    pub(crate) fn item_strings(&self, key: &str) -> Result<Vec<&'a str>, InjectError> {
        Ok(self.items()?.filter_map(|item| item.string(key)).collect())
    }

    /// Returns a member that is a non-empty string.
    pub(crate) fn string(&self, key: &str) -> Option<&'a str> {
        self.value[key].as_str().filter(|text| !text.is_empty())
    }

    pub(crate) fn invalid(&self, expected: &'static str) -> InjectError {
        InjectError::InvalidField { pointer: self.pointer.clone(), expected }
    }
}
