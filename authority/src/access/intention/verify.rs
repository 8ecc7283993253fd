//! Validates the intentions that clients submit and converts them to their stored form. Errors use Consul's wording
//! where Consul rejects the same input. Regular expressions are compiled here, never in the state machine.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU16,
};

use super::{
    Action, Effect, EntryDraft, HeaderDraft, HttpDraft, Intention, JwtDraft, Party, Pattern, Permission,
    PermissionDraft, ServicePort, SourceDraft, bounds,
    canonical::{canonical_path, is_token},
    entry::WILDCARD,
    permission::{HeaderTest, Method, PathTest, ValueTest},
    source::SCHEME,
};
use crate::{
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeUri},
    text::redacted::Redacted,
    time::Timestamp,
};

/// A validation error in a submitted intention. The message starts with the name of the field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadIntention(pub String);

fn bad<T>(text: impl Into<String>) -> Result<T, BadIntention> {
    Err(BadIntention(text.into()))
}

/// Prefixes a validation error with the name of the field.
fn in_field<T>(field: &str, result: Result<T, BadIntention>) -> Result<T, BadIntention> {
    result.map_err(|BadIntention(text)| BadIntention(format!("{field}{text}")))
}

impl EntryDraft {
    /// Validates the config entry and returns its intentions in order of precedence.
    pub fn verify(mut self) -> Result<Vec<Intention>, BadIntention> {
        if self.name.is_empty() {
            return bad("Name is required");
        }
        let destination = destination_party(&self.name, &self.namespace, DEFAULT_NAMESPACE)?;
        default_only("Partition", &self.partition)?;
        self.jwt.as_ref().map_or(Ok(()), check_jwt)?;
        check_meta("Meta", &self.meta)?;
        if self.sources.is_empty() {
            return bad("At least one source is required");
        }

        // Sort as Consul does, so that the indexes in error messages match Consul's.
        self.sources.sort_by_key(|source| source.name == WILDCARD);
        let mut seen = BTreeSet::new();
        let mut intentions = Vec::new();
        for (position, source) in self.sources.iter().enumerate() {
            let field = format!("Sources[{position}]");
            let intention = in_field(&field, source.verify(&destination, self.jwt.as_ref(), &self.meta))?;
            if !seen.insert(intention.source.clone()) {
                return bad(format!("{field} defines \"{}\" more than once", Redacted::new(&source.name)));
            }
            intentions.push(intention);
        }

        // The sort is stable, so sources of equal precedence keep their submitted order.
        intentions.sort_by_key(|intention| Reverse(intention.precedence()));

        let bytes: usize = intentions.iter().map(Intention::bytes).sum();
        let limit = bounds::SERVICE_INTENTIONS_BYTES_MAX;
        if bytes > limit {
            return bad(format!(
                "Sources total {bytes} bytes, but at most {limit} are allowed in one write; each source counts {} \
                 bytes, plus its own fields, the destination's name, and the entry's Meta and JWT; write them one by \
                 one (PUT /v1/connect/intentions/exact)",
                bounds::FIXED_BYTES
            ));
        }

        Ok(intentions)
    }
}

impl SourceDraft {
    /// Validates this source as a single intention for `destination`. As in Consul, errors start with `Sources[0]`.
    pub fn verify_for(
        &self,
        destination: &str,
        jwt: Option<&JwtDraft>,
        meta: &BTreeMap<String, String>,
    ) -> Result<Intention, BadIntention> {
        let entry = EntryDraft {
            name: destination.into(),
            sources: vec![self.clone()],
            jwt: jwt.cloned(),
            meta: meta.clone(),
            ..EntryDraft::default()
        };
        entry.verify()?.pop().map_or_else(|| bad("At least one source is required"), Ok)
    }

    fn verify(
        &self,
        destination: &Party,
        jwt: Option<&JwtDraft>,
        meta: &BTreeMap<String, String>,
    ) -> Result<Intention, BadIntention> {
        if self.name.is_empty() {
            return bad(".Name is required");
        }

        // As in Consul, a source without a namespace inherits its destination's namespace.
        let namespace = if destination.namespace() == WILDCARD { DEFAULT_NAMESPACE } else { destination.namespace() };
        let source = in_field(".", source_party(&self.name, &self.namespace, namespace))?;

        self.check_unsupported()?;
        if self.description.len() > bounds::DESCRIPTION_BYTES_MAX {
            return bad(format!(".Description exceeds maximum length {}", bounds::DESCRIPTION_BYTES_MAX));
        }
        if self.legacy_id.is_none() && !self.legacy_meta.is_empty() {
            return bad(".LegacyMeta must be omitted");
        }
        in_field(".", check_meta("Meta", &self.legacy_meta))?;

        let effect = self.effect(destination)?;
        let intention = Intention {
            destination: destination.clone(),
            source,
            effect,
            jwt: jwt.map(JwtDraft::requirement),
            description: self.description.clone(),
            meta: self.legacy_id.map_or(meta, |_| &self.legacy_meta).clone(),
            legacy_id: self.legacy_id,
            created_at: Timestamp::EPOCH,
            updated_at: Timestamp::EPOCH,
            created: Revision(0),
            modified: Revision(0),
        };

        match bounds::check(&intention) {
            Ok(()) => Ok(intention),
            Err(error) => bad(format!(" is too large: {error}")),
        }
    }

    fn check_unsupported(&self) -> Result<(), BadIntention> {
        for (field, value) in [("Peer", &self.peer), ("SamenessGroup", &self.sameness_group)] {
            if !value.is_empty() {
                return bad(format!(
                    ".{field} \"{}\" is not supported: carrack has no peers or sameness groups; omit the field, and \
                     refer to a service in another datacenter of the trust domain by its name alone",
                    Redacted::new(value)
                ));
            }
        }

        in_field(".", default_only("Partition", &self.partition))?;
        if !matches!(self.kind.as_str(), "" | "consul") {
            return bad(".Type must be set to 'consul'");
        }
        Ok(())
    }

    fn effect(&self, destination: &Party) -> Result<Effect, BadIntention> {
        if self.permissions.is_empty() {
            return match action(&self.action) {
                Some(action) => Ok(Effect::Action(action)),
                None => bad(".Action must be set to 'allow' or 'deny'"),
            };
        }

        if !self.action.is_empty() {
            return bad(".Action must be omitted if Permissions are specified");
        }
        if destination.is_wildcard() {
            return bad(".Permissions cannot be specified on intentions with wildcarded destinations");
        }

        let permissions = self.permissions.iter().enumerate();
        let permissions = permissions
            .map(|(position, permission)| in_field(&format!(".Permissions[{position}]"), permission.verify()));
        permissions.collect::<Result<_, _>>().map(Effect::Permissions)
    }
}

impl PermissionDraft {
    fn verify(&self) -> Result<Permission, BadIntention> {
        let Some(action) = action(&self.action) else { return bad(".Action must be set to 'allow' or 'deny'") };
        let Some(http) = &self.http else { return bad(".HTTP is required") };

        let path = in_field(".HTTP", http.path())?;
        let headers = http.header.iter().enumerate();
        let headers = headers.map(|(position, header)| in_field(&format!(".HTTP.Header[{position}]"), header.verify()));
        let headers: Vec<HeaderTest> = headers.collect::<Result<_, _>>()?;
        let methods = in_field(".HTTP", http.verified_methods())?;

        if path == PathTest::Any && headers.is_empty() && methods.is_empty() {
            return bad(".HTTP should not be empty");
        }
        self.jwt.as_ref().map_or(Ok(()), |jwt| in_field(".", check_jwt(jwt)))?;

        Ok(Permission { action, path, headers, methods, jwt: self.jwt.as_ref().map(JwtDraft::requirement) })
    }
}

impl HttpDraft {
    fn path(&self) -> Result<PathTest, BadIntention> {
        let Self { path_exact: exact, path_prefix: prefix, path_regex: regex, .. } = self;
        for (field, path) in [("PathExact", exact), ("PathPrefix", prefix)] {
            if !path.is_empty() {
                check_path(field, path)?;
            }
        }

        match (exact.as_str(), prefix.as_str(), regex.as_str()) {
            ("", "", "") => Ok(PathTest::Any),
            (exact, "", "") => Ok(PathTest::Exact(exact.into())),
            ("", prefix, "") => Ok(PathTest::Prefix(prefix.into())),
            ("", "", regex) => pattern(".PathRegex", regex).map(PathTest::Regex),
            _ => bad(" should only contain at most one of PathExact, PathPrefix, or PathRegex"),
        }
    }

    fn verified_methods(&self) -> Result<Vec<Method>, BadIntention> {
        let mut methods = Vec::new();
        for (name, method) in self.known_methods() {
            match method {
                None => return bad(format!(".Methods contains an invalid method \"{}\"", Redacted::new(&name))),
                Some(method) if methods.contains(&method) => {
                    return bad(format!(".Methods contains \"{}\" more than once", Redacted::new(&name)));
                }
                Some(method) => methods.push(method),
            }
        }
        Ok(methods)
    }
}

/// Rejects a path that is not in canonical form. Such a path could never match a request, so the rule would silently
/// have no effect.
fn check_path(field: &str, path: &str) -> Result<(), BadIntention> {
    if !path.starts_with('/') {
        return bad(format!(".{field} doesn't start with '/': \"{}\"", Redacted::new(path)));
    }

    match canonical_path(path) {
        Ok(canonical) if canonical == path => Ok(()),
        Ok(canonical) => bad(format!(
            ".{field} \"{}\" can never match a request, because request paths are normalized before comparison; use \
             \"{}\" instead",
            Redacted::new(path),
            Redacted::new(&canonical)
        )),
        Err(error) => bad(format!(".{field} \"{}\" can never match a request: {error}", Redacted::new(path))),
    }
}

impl HeaderDraft {
    fn verify(&self) -> Result<HeaderTest, BadIntention> {
        if self.name.is_empty() {
            return bad(" missing required Name field");
        }
        // This also rejects HTTP/2 and HTTP/3 pseudo-headers, which start with a colon and are not matched as headers.
        if !is_token(&self.name) {
            return bad(format!(".Name \"{}\" is not a valid HTTP header name", Redacted::new(&self.name)));
        }

        let name = self.name.clone();
        let is_inverted = self.invert;
        let ignores_case = self.ignore_case;
        let value = self.value()?;
        if ignores_case && matches!(value, ValueTest::Present | ValueTest::Regex(_)) {
            return bad(" should set one of Exact, Prefix, Suffix, or Contains when using IgnoreCase");
        }

        Ok(HeaderTest { name, value, is_inverted, ignores_case })
    }

    fn value(&self) -> Result<ValueTest, BadIntention> {
        let present = self.present.then_some(ValueTest::Present);
        let text = |text: &String, test: fn(String) -> ValueTest| (!text.is_empty()).then(|| test(text.clone()));
        let regex = match self.regex.as_str() {
            "" => None,
            regex => Some(ValueTest::Regex(pattern(".Regex", regex)?)),
        };

        let tests = [
            present,
            text(&self.exact, ValueTest::Exact),
            text(&self.prefix, ValueTest::Prefix),
            text(&self.suffix, ValueTest::Suffix),
            text(&self.contains, ValueTest::Contains),
            regex,
        ];

        let mut tests = tests.into_iter().flatten();
        match (tests.next(), tests.next()) {
            (Some(test), None) => Ok(test),
            _ => bad(" should only contain one of Present, Exact, Prefix, Suffix, Contains, or Regex"),
        }
    }
}

fn pattern(field: &str, text: &str) -> Result<Pattern, BadIntention> {
    if text.len() > bounds::PATTERN_BYTES_MAX {
        return bad(format!("{field} has {} bytes, at most {} are allowed", text.len(), bounds::PATTERN_BYTES_MAX));
    }

    let pattern = Pattern::new(text);
    match pattern.check() {
        Ok(()) => Ok(pattern),
        Err(error) => {
            bad(format!("{field} \"{}\" is not a supported regular expression: {error}", Redacted::new(text)))
        }
    }
}

fn action(text: &str) -> Option<Action> {
    [Action::Allow, Action::Deny].into_iter().find(|action| action.as_str() == text)
}

/// Parses a source, which may also be a full SPIFFE ID. The state machine checks the ID's trust domain.
fn source_party(text: &str, namespace: &str, fallback_namespace: &str) -> Result<Party, BadIntention> {
    if !text.starts_with(SCHEME) {
        return party(text, namespace, fallback_namespace);
    }
    if !matches!(namespace, "" | DEFAULT_NAMESPACE) {
        return bad("Namespace must be omitted if Name is a full SPIFFE ID");
    }

    match text.parse::<SpiffeUri>() {
        _ if text.contains(WILDCARD) => {
            bad("Name: a SPIFFE ID cannot contain the wildcard '*': name each identity in full")
        }
        Ok(id) if id.path().is_empty() => bad("Name is a trust domain, not an identity: add the path of the SPIFFE ID"),
        Ok(id) => Ok(Party::from_full_id(id)),
        Err(error) => bad(format!("Name is not a valid SPIFFE ID: {error}")),
    }
}

/// Parses a destination, which may also be `SERVICE:PORT`.
fn destination_party(text: &str, namespace: &str, fallback_namespace: &str) -> Result<Party, BadIntention> {
    let Some((name, port)) = text.rsplit_once(':').filter(|_| !text.starts_with(SCHEME)) else {
        return party(text, namespace, fallback_namespace);
    };

    // One port has one spelling, so that tools find the config entry under the name that they have written.
    let Some(port) = port.parse::<NonZeroU16>().ok().filter(|number| number.to_string() == port) else {
        return bad(
            "Name: the text after `:` must be a port number from 1 to 65535 without leading zeros, as in `web:9090`",
        );
    };
    let Party::Service(service) = party(name, namespace, fallback_namespace)? else {
        return bad("Name: a wildcard cannot have a port: name one service, as in `web:9090`");
    };
    Ok(Party::Port(ServicePort::new(&service, port)))
}

/// Parses a service name or wildcard. `text` may include the namespace, as in `team-a/web`.
fn party(text: &str, namespace: &str, fallback_namespace: &str) -> Result<Party, BadIntention> {
    if text.starts_with(SCHEME) {
        return bad("Name: only a source can be a full SPIFFE ID: use the service name instead");
    }

    let (prefix, name) = text.split_once('/').map_or((None, text), |(namespace, name)| (Some(namespace), name));
    let namespace = match prefix {
        Some(prefix) if !namespace.is_empty() && !namespace.eq_ignore_ascii_case(prefix) => {
            let prefix = Redacted::new(prefix);
            let namespace = Redacted::new(namespace);
            return bad(format!(
                "Name is in the namespace `{prefix}`, but Namespace is `{namespace}`: specify only one of them"
            ));
        }
        Some(prefix) => prefix,
        None if namespace.is_empty() => fallback_namespace,
        None => namespace,
    };
    let namespace = namespace.to_ascii_lowercase();

    if [name, &namespace].iter().any(|text| *text != WILDCARD && text.contains(WILDCARD)) {
        return bad("Name: wildcard character '*' cannot be used with partial values");
    }
    if namespace == WILDCARD && name != WILDCARD {
        return bad(
            "Namespace: the wildcard '*' requires Name to be '*' too, because a service belongs to exactly one \
             namespace",
        );
    }

    Party::parse("name", &format!("{namespace}/{name}")).map_err(|error| BadIntention(format!("Name: {error}")))
}

fn default_only(field: &str, value: &str) -> Result<(), BadIntention> {
    if matches!(value, "" | DEFAULT_NAMESPACE) {
        return Ok(());
    }
    bad(format!(
        "{field} \"{}\" is not supported: the only valid value is `{DEFAULT_NAMESPACE}`; omit the field",
        Redacted::new(value)
    ))
}

fn check_jwt(jwt: &JwtDraft) -> Result<(), BadIntention> {
    if jwt.providers.is_empty() {
        return bad("JWT must list at least one provider, or no request could meet the requirement");
    }
    if jwt.providers.iter().any(|provider| provider.name.is_empty()) {
        return bad("JWT provider name is required");
    }

    let mut claims = jwt.providers.iter().flat_map(|provider| &provider.verify_claims);
    if claims.any(|claim| claim.path.is_empty()) {
        return bad("JWT claim path is required");
    }

    Ok(())
}

fn check_meta(field: &str, meta: &BTreeMap<String, String>) -> Result<(), BadIntention> {
    if meta.len() > bounds::META_PAIRS_MAX {
        return bad(format!("{field} exceeds maximum element count {}", bounds::META_PAIRS_MAX));
    }

    for (key, value) in meta {
        if key.len() > bounds::META_KEY_BYTES_MAX {
            return bad(format!(
                "{field} key \"{}\" exceeds maximum length {}",
                Redacted::new(key),
                bounds::META_KEY_BYTES_MAX
            ));
        }
        if value.len() > bounds::META_VALUE_BYTES_MAX {
            let limit = bounds::META_VALUE_BYTES_MAX;
            return bad(format!("{field} value for key \"{}\" exceeds maximum length {limit}", Redacted::new(key)));
        }
    }
    Ok(())
}

/// Parses a name from a URL path or query with `parse`. The accepted forms are `name` (in the request's namespace),
/// `namespace/name` and `default/namespace/name`.
fn parse_param(
    text: &str,
    namespace: &Name,
    parse: fn(&str, &str, &str) -> Result<Party, BadIntention>,
) -> Result<Party, BadIntention> {
    let parts: Vec<&str> = text.split('/').collect();
    match parts.as_slice() {
        [name] => parse(name, "", namespace.as_str()),
        [namespace, name] => parse(name, namespace, DEFAULT_NAMESPACE),
        [partition, namespace, name] => {
            default_only("Partition", partition)?;
            parse(name, namespace, DEFAULT_NAMESPACE)
        }
        _ => bad(format!("\"{}\" is not a valid service name: expected NAME or NAMESPACE/NAME", Redacted::new(text))),
    }
}

/// Parses a destination from a URL path or query. Unlike a source, it may have a port.
pub fn parse_destination_param(text: &str, namespace: &Name) -> Result<Party, BadIntention> {
    parse_param(text, namespace, destination_party)
}

/// Parses a source from a URL path or query. Unlike a destination, it may be a full SPIFFE ID.
pub fn parse_source_param(text: &str, namespace: &Name) -> Result<Party, BadIntention> {
    if text.starts_with(SCHEME) {
        source_party(text, "", namespace.as_str())
    } else {
        parse_param(text, namespace, party)
    }
}

/// Parses a service name from a URL path or query, and rejects wildcards.
pub fn parse_service_param(text: &str, namespace: &Name) -> Result<Name, BadIntention> {
    match parse_param(text, namespace, party)? {
        Party::Service(name) => Ok(name),
        Party::Any | Party::AllOf(_) | Party::Everywhere | Party::Account(_) | Party::Foreign(_) | Party::Port(_) => {
            bad("Name: wildcard character '*' cannot be used here: specify a single service")
        }
    }
}

#[cfg(test)]
mod tests;
