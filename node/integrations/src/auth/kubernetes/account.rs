//! Kubernetes service accounts. A login records its service account in the description of the ACL token that it
//! creates, alongside the metadata that Consul puts there.

use std::fmt;

use serde_json::{Map, Value};

/// The prefix of a login token's description. The text is Consul's.
pub const LOGIN_DESCRIPTION: &str = "token created via login";
/// The metadata key for the service account, as `namespace/name`.
const ACCOUNT: &str = "serviceaccount";
const UID: &str = "serviceaccount.uid";
/// The prefix of a service account's Kubernetes username. The namespace and the name follow it.
const USERNAME_PREFIX: &str = "system:serviceaccount:";

/// A Kubernetes service account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    pub namespace: String,
    pub name: String,
    /// The UID, which changes when the service account is deleted and recreated.
    pub uid: String,
}

impl Account {
    /// Parses a Kubernetes username. Returns `None` unless it names a valid service account.
    pub(super) fn from_username(username: &str, uid: &str) -> Option<Self> {
        let (namespace, name) = username.strip_prefix(USERNAME_PREFIX)?.split_once(':')?;
        Self::new(namespace, name, uid)
    }

    /// Validates a service account's namespace and name, because they are used in URL paths. The namespace must be a
    /// DNS label, and the name must consist of dot-separated DNS labels.
    pub(super) fn new(namespace: &str, name: &str, uid: &str) -> Option<Self> {
        let are_names = is_namespace(namespace) && is_object_name(name);
        let is_uid = !uid.is_empty() && uid.len() <= 64 && uid.bytes().all(|byte| byte.is_ascii_graphic());
        (are_names && is_uid).then(|| Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
        })
    }

    /// Reserved keys that clients may not set in a login's `Meta`.
    pub const RESERVED_META_KEYS: [&str; 2] = [ACCOUNT, UID];

    /// Adds this service account to the metadata of a token description.
    pub fn add_to_meta(&self, meta: &mut Map<String, Value>) {
        meta.insert(ACCOUNT.into(), format!("{}/{}", self.namespace, self.name).into());
        meta.insert(UID.into(), self.uid.clone().into());
    }

    /// Returns the service account that is recorded in a token description.
    pub fn from_description(description: &str) -> Option<Self> {
        let meta = description.strip_prefix(LOGIN_DESCRIPTION)?.strip_prefix(": ")?;
        let meta: Map<String, Value> = serde_json::from_str(meta).ok()?;
        let (namespace, name) = meta.get(ACCOUNT)?.as_str()?.split_once('/')?;
        Self::new(namespace, name, meta.get(UID)?.as_str()?)
    }
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Returns whether `text` consists of dot-separated DNS labels, as the names of most Kubernetes objects do.
pub fn is_object_name(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Returns whether `text` is a valid Kubernetes namespace name.
pub fn is_namespace(text: &str) -> bool {
    text.len() <= 63 && is_label(text)
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the service account {} of the namespace {}", self.name, self.namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_service_account_usernames_are_parsed() {
        let uid = "8f7b2c1d-0000-4000-8000-1234567890ab";
        let web = Account::from_username("system:serviceaccount:shop:web", uid).unwrap();
        assert_eq!(web.to_string(), "the service account web of the namespace shop");
        assert!(Account::from_username("system:serviceaccount:shop:web.v2", uid).is_some());

        for user in [
            "system:admin",
            "web",
            "system:serviceaccount:shop",
            "system:serviceaccount:shop:",
            "system:serviceaccount::web",
            "system:serviceaccount:shop:web:api",
            "system:serviceaccount:..:web",
            "system:serviceaccount:shop:..",
            "system:serviceaccount:shop:../../secrets",
            "system:serviceaccount:shop:web%2f",
            "system:serviceaccount:shop:Web",
        ] {
            assert_eq!(Account::from_username(user, uid), None, "{user}");
        }
        assert_eq!(Account::from_username("system:serviceaccount:shop:web", ""), None);
    }

    #[test]
    fn token_description_stores_the_account_with_the_client_metadata() {
        let web = Account::from_username("system:serviceaccount:shop:web", "u1").unwrap();
        let mut meta = Map::from_iter([("pod".to_owned(), Value::from("web-1"))]);

        web.add_to_meta(&mut meta);
        let description = format!("{LOGIN_DESCRIPTION}: {}", Value::Object(meta));

        assert_eq!(
            description,
            r#"token created via login: {"pod":"web-1","serviceaccount":"shop/web","serviceaccount.uid":"u1"}"#
        );
        assert_eq!(Account::from_description(&description), Some(web));

        for other in
            [LOGIN_DESCRIPTION, "noted", "token created via login: {\"pod\":\"web-1\"}", "token created via login: x"]
        {
            assert_eq!(Account::from_description(other), None, "{other}");
        }
    }
}
