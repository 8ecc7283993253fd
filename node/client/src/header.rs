//! The names of the HTTP headers that carrack's clients use.

/// The secret of the caller's ACL token.
pub const TOKEN: &str = "x-consul-token";
/// The namespace of the request.
pub const NAMESPACE: &str = "x-consul-namespace";
/// The bootstrap secret, which authorizes creating the first management token.
pub const BOOTSTRAP_SECRET: &str = "x-carrack-bootstrap-secret";
/// The index that the client passes to its next blocking query.
pub const INDEX: &str = "x-consul-index";
/// The content hash that the client passes to its next hash-based blocking query.
pub const CONTENT_HASH: &str = "x-consul-contenthash";
/// The age of a stale read's data, in milliseconds.
pub const LAST_CONTACT: &str = "x-consul-lastcontact";
/// Whether the responding server is in contact with a leader.
pub const KNOWN_LEADER: &str = "x-consul-knownleader";
/// Whether a list omits entries that the caller may not read.
pub const FILTERED: &str = "x-consul-results-filtered-by-acls";
/// The kinds of [`Omission`](crate::omission::Omission) in a filtered list, separated by commas, or `none`.
pub const OMITTED: &str = "x-carrack-omitted";
/// The ID under which a request appears in the logs and in the audit log.
pub const REQUEST_ID: &str = "x-carrack-request-id";
/// The stable code of an error.
pub const ERROR_CODE: &str = "x-carrack-error-code";
/// The namespaces that a refused sign-in could choose, separated by commas.
pub const NAMESPACE_CHOICES: &str = "x-carrack-namespace-choices";
/// A note for the user about a successful request.
pub const NOTE: &str = "x-carrack-note";
/// The warnings of a response that has no body, as a JSON list of [`Warning`](crate::warning::Warning).
pub const WARNINGS: &str = "x-carrack-warnings";
