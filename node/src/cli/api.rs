//! The answers that commands read, in Consul's CamelCase. Fields that a command can do without have defaults, so that an older or newer
//! server still answers it.

use std::fmt::Write as _;

use serde::Deserialize;

/// `PUT /v1/carrack/join-token`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinToken {
    /// The token.
    pub token: String,
    /// The name it is bound to.
    pub node_name: String,
    /// Its end.
    pub expires_at: String,
    /// The command to run on the new server.
    pub command: String,
    /// What is to be known before it is used.
    #[serde(default)]
    pub warning: Option<String>,
}

/// `PUT /v1/carrack/federation/token`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FederationToken {
    /// The token.
    pub token: String,
    /// The datacenter that it is for.
    pub datacenter: String,
    /// Its end.
    pub expires_at: String,
    /// The command that uses it.
    pub command: String,
}

/// `GET /v1/agent/self`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct About {
    /// What the server was told.
    pub config: AboutConfig,
}

/// The part of a server's configuration that it shows to every token.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AboutConfig {
    /// The datacenter.
    pub datacenter: String,
}

/// `GET /v1/carrack/issuance`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct IssuancePage {
    /// The head of the hash chain.
    pub head: String,
    /// How many leaves were ever recorded.
    pub length: u64,
    /// The records, oldest first.
    #[serde(default)]
    pub records: Vec<serde_json::Value>,
}

/// A token of `/v1/acl`.
#[derive(Debug, Deserialize)]
pub struct AclToken {
    /// The public id.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// The secret: only in the answers that make a token.
    #[serde(rename = "SecretID", default)]
    pub secret_id: String,
    /// For people.
    #[serde(rename = "Description", default)]
    pub description: String,
    /// The policies.
    #[serde(rename = "Policies", default)]
    pub policies: Option<Vec<AclLink>>,
    /// The services that the token may be.
    #[serde(rename = "ServiceIdentities", default)]
    pub service_identities: Option<Vec<AclServiceIdentity>>,
    /// The roles.
    #[serde(rename = "Roles", default)]
    pub roles: Option<Vec<AclLink>>,
    /// The nodes that the token may be.
    #[serde(rename = "NodeIdentities", default)]
    pub node_identities: Option<Vec<AclNodeIdentity>>,
    /// Its end.
    #[serde(rename = "ExpirationTime", default)]
    pub expiration_time: Option<String>,
    /// When it was made.
    #[serde(rename = "CreateTime", default)]
    pub create_time: String,
    /// Its namespace, if that is another than `default`.
    #[serde(rename = "Namespace", default)]
    pub namespace: Option<String>,
}

/// A policy or role that is referred to.
#[derive(Debug, Deserialize)]
pub struct AclLink {
    /// The id.
    #[serde(rename = "ID", default)]
    pub id: String,
    /// The name.
    #[serde(rename = "Name", default)]
    pub name: String,
}

/// `GET /v1/acl/role/<id>`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclRole {
    /// The id.
    #[serde(rename = "ID")]
    pub id: String,
    /// The name.
    pub name: String,
    /// Its namespace, if that is another than `default`.
    pub namespace: Option<String>,
    /// For people.
    #[serde(default)]
    pub description: String,
    /// The policies.
    #[serde(default)]
    pub policies: Option<Vec<AclLink>>,
    /// The services that its tokens may be.
    #[serde(default)]
    pub service_identities: Option<Vec<AclServiceIdentity>>,
    /// The nodes that they may be.
    #[serde(default)]
    pub node_identities: Option<Vec<AclNodeIdentity>>,
}

/// A node that a token may be.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclNodeIdentity {
    /// The node.
    pub node_name: String,
    /// Its datacenter.
    pub datacenter: String,
}

/// A service that a token may be.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclServiceIdentity {
    /// The service.
    pub service_name: String,
    /// The datacenters; none: all.
    #[serde(default)]
    pub datacenters: Option<Vec<String>>,
}

/// A policy of `/v1/acl`.
#[derive(Debug, Deserialize)]
pub struct AclPolicy {
    /// The id.
    #[serde(rename = "ID")]
    pub id: String,
    /// The name.
    #[serde(rename = "Name")]
    pub name: String,
    /// For people.
    #[serde(rename = "Description", default)]
    pub description: String,
    /// Its namespace, if that is another than `default`.
    #[serde(rename = "Namespace")]
    pub namespace: Option<String>,
    /// The rules in HCL: lists leave them out.
    #[serde(rename = "Rules", default)]
    pub rules: String,
    /// The datacenters; none: all.
    #[serde(rename = "Datacenters", default)]
    pub datacenters: Option<Vec<String>>,
    /// What of a text that was just written has no effect.
    #[serde(rename = "Warnings", default)]
    pub warnings: Vec<String>,
}

/// A text as one segment of a URL's path (RFC 3986 section 2.3): everything but unreserved characters is escaped.
pub fn segment(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_segment() {
        assert_eq!(segment("web-1.a_b"), "web-1.a_b");
        assert_eq!(segment("../a b?c#\u{e9}"), "..%2Fa%20b%3Fc%23%C3%A9");
    }
}
