//! The people from whom tokens descend, and their offboarding.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ca::UnreachedDatacenter;

/// The account at an OpenID provider from whose sign-in a credential descends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct Creator {
    /// `person/` and a digest of the issuer and the subject. It is the same in every datacenter.
    #[serde(rename = "ID")]
    pub id: String,
    /// The person's name at the latest sign-in.
    pub name: String,
    /// The `iss` claim. It can be empty for a sign-in from before carrack recorded creators.
    pub issuer: String,
    /// The `sub` claim.
    pub subject: String,
}

/// A person who has signed in, with their credentials.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PersonEntry {
    #[serde(flatten)]
    pub account: Creator,
    /// The earlier names, and those from other claims. The provider may not have verified them.
    pub other_names: Vec<String>,
    /// The time of the latest known sign-in, in RFC 3339 format.
    pub last_sign_in: String,
    /// The time of the latest offboarding, in RFC 3339 format, or `null`.
    pub offboarded_at: Option<String>,
    /// The number of valid tokens, one-time tokens and ACME credentials.
    pub token_count: u64,
    /// The number of unexpired certificates that some datacenter still accepts.
    pub certificate_count: u64,
    /// The serial numbers of up to 1,000 of those certificates from each datacenter.
    pub serial_numbers: Vec<String>,
    /// Up to 1,000 credentials from each datacenter, starting with those that services use.
    pub credentials: Vec<PersonCredential>,
    /// Whether the person has more credentials than are listed.
    pub is_truncated: bool,
}

/// A credential that descends from a person's sign-in.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PersonCredential {
    /// The token's accessor ID, which is also the key ID of an ACME credential, or the ID of a one-time token.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// The kind of credential.
    #[serde(rename = "Type")]
    pub kind: CredentialType,
    /// The datacenter of a local token, or `null` for a global one.
    pub datacenter: Option<String>,
    /// The token's namespace. Empty if the token no longer exists.
    pub namespace: String,
    /// The token's description.
    pub description: String,
    /// The names of the token's policies, roles and identities.
    pub grants: Vec<String>,
    /// The services that use a certificate from this credential, as `DATACENTER/NAMESPACE/SERVICE`. Each datacenter
    /// lists up to 32.
    pub used_by: Vec<String>,
    /// The number of unexpired certificates that some datacenter still accepts.
    pub certificate_count: u64,
}

/// The kind of a person's credential.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CredentialType {
    /// The token of a sign-in.
    SignIn,
    /// A token that the person has created.
    Token,
    /// An ACME credential.
    Acme,
    /// An unused join, agent or federation token.
    OneTime,
    /// A token that is deleted or has expired, and whose certificates are still valid.
    #[default]
    Deleted,
}

/// The people in one datacenter who have a name.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PeopleSearch {
    /// Up to 20 people.
    pub people: Vec<PersonEntry>,
    /// The number of tokens that this datacenter owns, and that come neither from a login nor from a known person.
    /// It is `null` with `?summary`.
    pub tokens_without_creator: Option<u64>,
    /// Explains which certificates a recovery has removed from the issuance log, while they can still be valid.
    pub lost_records: Option<String>,
}

/// Selects the person to offboard.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct OffboardingRequest {
    /// Any name that the person has used, in any letter case, or the `sub` claim, or the person's ID.
    pub name: String,
    /// Lists the credentials without deleting them.
    pub plan: bool,
}

/// The result of an offboarding, or its plan.
#[derive(Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct Offboarding {
    /// Whether the offboarding is committed. It is `false` for a plan.
    pub offboarded: bool,
    /// Whether every datacenter was searched and, unless this is a plan, has confirmed that nothing is left.
    pub complete: bool,
    /// The person, with the credentials from before the offboarding.
    pub person: PersonEntry,
    /// The number of tokens that come neither from a login nor from a known person. The person may have created those
    /// from before carrack recorded creators.
    pub tokens_without_creator: u64,
    /// Explains, for each recently recovered datacenter, which certificates cannot be found and so are not revoked.
    pub lost_records: Vec<String>,
    /// The datacenters that were not searched, or that have not confirmed the offboarding.
    pub unreached_datacenters: Vec<UnreachedDatacenter>,
}
