//! Requests and responses, independent of how they are sent.

use std::{marker::PhantomData, ops::Deref, time::Duration};

use reqwest::header::HeaderMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, de::DeserializeOwned, ser};
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use crate::{
    Operation,
    url::encode_path_segment,
    warning::{Warning, WarningCode},
};

/// Time limit for a non-blocking request. A write may wait a few seconds for a leader, and a CA configuration change
/// waits up to 30 s for its new root.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a response body. A page of 10,000 issuance records is about 8 MiB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A request whose response body has the type `R`.
#[must_use]
pub struct Request<R> {
    pub operation: &'static Operation,
    pub path: String,
    pub query: Vec<(&'static str, String)>,
    pub headers: Vec<(&'static str, String)>,
    pub body: Option<Vec<u8>>,
    pub timeout: Duration,
    pub response_bytes_max: usize,
    pub(crate) response: PhantomData<fn() -> R>,
}

impl<R> Request<R> {
    pub(crate) fn new(operation: &'static Operation) -> Self {
        Self {
            operation,
            path: operation.path.into(),
            query: Vec::new(),
            headers: Vec::new(),
            body: None,
            timeout: REQUEST_TIMEOUT,
            response_bytes_max: RESPONSE_BYTES_MAX,
            response: PhantomData,
        }
    }

    /// Replaces the next variable in the path.
    ///
    /// # Panics
    ///
    /// If the path has no variable left.
    pub fn variable(self, value: impl ToString) -> Self {
        let (before, rest) = self.path.split_once('{').expect("the path has a variable");
        let after = rest.split_once('}').map_or("", |(_, after)| after);
        Self { path: format!("{before}{}{after}", encode_path_segment(&value.to_string())), ..self }
    }

    /// Adds a query parameter.
    pub fn query(mut self, name: &'static str, value: impl ToString) -> Self {
        self.query.push((name, value.to_string()));
        self
    }

    /// Adds a query parameter if it has a value.
    pub fn optional(self, name: &'static str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }

    /// Adds a boolean query parameter if it is true.
    pub fn flag(self, name: &'static str, is_set: bool) -> Self {
        self.optional(name, is_set.then_some(true))
    }

    /// Adds a header if it has a value.
    pub fn header(mut self, name: &'static str, value: Option<String>) -> Self {
        self.headers.extend(value.map(|value| (name, value)));
        self
    }

    /// Lets the server hold a blocking query for up to `wait`, and extends the timeout by that time.
    pub fn wait(self, wait: Duration) -> Self {
        Self { timeout: self.timeout + wait, ..self }.query("wait", format!("{}s", wait.as_secs()))
    }

    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub fn response_limit(self, response_bytes_max: usize) -> Self {
        Self { response_bytes_max, ..self }
    }

    /// Returns the method and the path, for error messages. The query is omitted.
    pub fn describe(&self) -> String {
        format!("{} {}", self.operation.method, self.path)
    }

    /// Returns the path with the encoded query.
    pub fn target(&self) -> String {
        let pairs = self.query.iter().map(|(name, value)| format!("{name}={}", encode_path_segment(value)));
        let separator = if self.query.is_empty() { "" } else { "?" };
        format!("{}{separator}{}", self.path, Vec::from_iter(pairs).join("&"))
    }
}

/// A successful response, which dereferences to its decoded body. It serializes as the JSON that the server sent,
/// including the fields that `R` does not have.
pub struct Response<R> {
    pub value: R,
    headers: HeaderMap,
    /// The body may contain a private key or a token's secret.
    body: Zeroizing<Vec<u8>>,
}

impl Response<()> {
    /// Creates a response whose body is not decoded yet.
    pub fn new(headers: HeaderMap, body: Vec<u8>) -> Self {
        Self { value: (), headers, body: Zeroizing::new(body) }
    }
}

impl<R> Response<R> {
    /// Decodes the body as JSON. An empty body counts as `null`.
    pub fn decode<T: DeserializeOwned>(self) -> serde_json::Result<Response<T>> {
        Ok(Response { value: serde_json::from_slice(self.json())?, headers: self.headers, body: self.body })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.body
    }

    pub fn into_bytes(mut self) -> Vec<u8> {
        std::mem::take(&mut self.body)
    }

    pub fn header(&self, name: &str) -> Option<String> {
        self.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    }

    /// Returns the warnings of a response that has no body. A header in an unknown format becomes one warning.
    pub fn header_warnings(&self) -> Vec<Warning> {
        let parse =
            |text: String| serde_json::from_str(&text).unwrap_or_else(|_| vec![Warning::new(WarningCode::Other, text)]);
        self.header(crate::header::WARNINGS).map(parse).unwrap_or_default()
    }

    fn json(&self) -> &[u8] {
        if self.body.is_empty() { b"null" } else { &self.body }
    }
}

impl<R: Clone + Serialize> Response<R> {
    /// Returns the body with the changes of `edit`, for a request that replaces the object. The fields that `R` does
    /// not have keep their values.
    pub fn edited(&self, edit: impl FnOnce(&mut R)) -> Value {
        let mut value = self.value.clone();
        edit(&mut value);

        let mut body = json!(self);
        let before = json!(self.value);
        let after = json!(value);
        for name in [&before, &after].into_iter().filter_map(Value::as_object).flat_map(Map::keys) {
            if before[name] != after[name] {
                body[name] = after[name].clone();
            }
        }

        body
    }
}

impl<R> Deref for Response<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.value
    }
}

impl<R> Serialize for Response<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::from_slice::<Value>(self.json()).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

/// A part of a response that, like [`Response`], serializes as the JSON that the server sent.
#[derive(Clone, Debug)]
pub struct Preserved<T> {
    pub value: T,
    json: Value,
}

impl<T> Deref for Preserved<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Preserved<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(Self { value: T::deserialize(&json).map_err(de::Error::custom)?, json })
    }
}

impl<T> Serialize for Preserved<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{ca::*, endpoints::*};

    #[test]
    fn variables_and_parameters_are_encoded() {
        let request = DELETE_BUNDLE.request().variable("../a?{b}").query("dc", "a&b").flag("stale", false);
        assert_eq!(request.target(), "/v1/carrack/bundles/..%2Fa%3F%7Bb%7D?dc=a%26b");
    }

    #[test]
    fn a_body_omits_default_values_and_keeps_an_explicit_false() {
        let options = RotationOptions { allow_self_signed: true, ..RotationOptions::default() };
        assert_eq!(START_ROTATION.with_body(&options).body.unwrap(), br#"{"AllowSelfSigned":true}"#);
        assert_eq!(SET_HALT.with_body(&HaltRequest { halted: Some(false) }).body.unwrap(), br#"{"Halted":false}"#);
    }

    #[test]
    fn an_edit_changes_only_its_fields() {
        let sent = json!({ "Name": "a", "Description": "b", "Policies": [{ "ID": "c" }], "AddedLater": 1 });
        let role = Response::new(HeaderMap::new(), sent.to_string().into()).decode::<crate::acl::RoleEntry>().unwrap();

        let body = role.edited(|role| (role.description, role.policies) = Default::default());

        let expected = json!({ "Name": "a", "Description": "", "Policies": null, "AddedLater": 1 });
        assert_eq!(body, expected);
    }

    #[test]
    fn a_response_keeps_the_fields_of_a_newer_server() {
        let sent = json!([{ "IssuerID": "aa", "AddedLater": 1 }]);
        let response = Response::new(HeaderMap::new(), sent.to_string().into());
        let response = response.decode::<Vec<Preserved<RevokedIssuerEntry>>>().unwrap();

        assert_eq!(response[0].issuer, "aa");
        assert_eq!((json!(response), json!(response.value)), (sent.clone(), sent));
    }
}
