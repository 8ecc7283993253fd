//! Evaluates intentions to decide whether a source may reach a destination. The evaluation is pure, and also returns
//! the reason in Consul's wording and the overridden intentions.
//!
//! The matching intention with the highest precedence wins, and deny beats allow at equal precedence. In an L7
//! intention, the first permission that matches the request wins, or else the default policy. An L7 intention denies a
//! missing or ambiguous request. A path that servers resolve differently must be allowed in every interpretation.
//! A connection whose port is unknown must be allowed on every port.

use std::{collections::BTreeSet, fmt, iter};

use super::{
    Action, AmbiguousRequest, Effect, Intention, Pattern, Permission, Request, Source, Target,
    interpretations::host_spellings,
    permission::{HeaderTest, PathTest, ValueTest},
    request::{HOST, RequestParts},
};
use crate::text::redacted::Redacted;

/// The policy that applies if no intention matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultPolicy {
    /// The configured `DefaultIntentionPolicy`.
    Intentions(Action),
    /// The default ACL policy, used if `DefaultIntentionPolicy` is not set.
    Acl(Action),
}

impl DefaultPolicy {
    pub const fn action(self) -> Action {
        match self {
            Self::Intentions(action) | Self::Acl(action) => action,
        }
    }
}

/// The reason for an L7 intention's decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum L7Verdict {
    /// The caller supplied no HTTP request.
    NoRequest,
    /// The request has no JWT that meets the intention's requirement.
    JwtMissing,
    /// The request can be interpreted in more than one way.
    Ambiguous(AmbiguousRequest),
    /// The L7 permission at this index in the intention cannot be evaluated. Either a header that it matches appears
    /// more than once, or this build does not support its regular expression.
    Indeterminate(usize),
    /// The L7 permission at this index in the intention is the first that matches the HTTP request.
    Permission(usize),
    /// The intention has a plain action, which applies because the request's JWT meets the requirement.
    JwtPresent,
    /// No permission matches, so the default policy applies.
    NoMatch(DefaultPolicy),
    /// The canonical path is allowed, but this other interpretation of the path is denied.
    OtherInterpretation(String, Box<Self>),
}

/// The intention or default policy that determined a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decider<'a> {
    /// A connection-level intention.
    L4(&'a Intention),
    /// A request-level intention.
    L7(&'a Intention, L7Verdict),
    /// The default policy, because no intention matches the source and destination.
    Default(DefaultPolicy),
}

/// The result of evaluating intentions, with its explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision<'a> {
    pub is_allowed: bool,
    pub decider: Decider<'a>,
    /// The other matching intentions, which were overridden, in order of precedence.
    pub overridden: Vec<&'a Intention>,
}

impl<'a> Decision<'a> {
    /// Returns the matching intention with the highest precedence, if there is one.
    pub const fn intention(&self) -> Option<&'a Intention> {
        match self.decider {
            Decider::L4(intention) | Decider::L7(intention, _) => Some(intention),
            Decider::Default(_) => None,
        }
    }

    /// Returns the reason in Consul's wording.
    pub fn reason(&self) -> String {
        self.decider.to_string()
    }

    /// Explains which part of an L7 intention determined the decision. Returns an empty string for other decisions.
    pub fn detail(&self) -> String {
        match &self.decider {
            Decider::L7(intention, verdict) => verdict.explain(intention),
            _ => String::new(),
        }
    }
}

impl fmt::Display for Decider<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::L4(intention) => write!(f, "Matched L4 intention: {intention}"),
            Self::L7(intention, _) => write!(f, "Matched L7 intention: {intention}"),
            Self::Default(DefaultPolicy::Intentions(_)) => f.write_str("Default intention policy"),
            Self::Default(DefaultPolicy::Acl(_)) => f.write_str("Default behavior configured by ACLs"),
        }
    }
}

impl L7Verdict {
    fn explain(&self, intention: &Intention) -> String {
        let count = intention.permissions().len();
        match self {
            Self::NoRequest => "the intention has L7 rules, but no HTTP request was supplied: denied".into(),
            Self::JwtMissing => "the request has no JWT that meets the intention's requirement: denied".into(),
            Self::Ambiguous(reason) => format!("{reason}: denied"),
            Self::Indeterminate(position) => {
                let permission = intention.permissions().get(*position);
                let reason = match permission.and_then(Permission::unsupported_pattern) {
                    Some(pattern) => {
                        format!(
                            "this version of carrack does not support the permission's regular expression `{}`",
                            pattern.as_str()
                        )
                    }
                    None => "a header that the permission checks appears more than once in the request".into(),
                };
                format!(
                    "L7 permission {} of {count} cannot be evaluated for the request because {reason}: denied",
                    position + 1
                )
            }
            Self::Permission(position) => {
                let action =
                    intention.permissions().get(*position).map_or(Action::Deny, |permission| permission.action);
                format!("L7 permission {} of {count} is the first match: {action}", position + 1)
            }
            Self::JwtPresent => "the request's JWT meets the intention's requirement".into(),
            Self::NoMatch(default) => {
                format!(
                    "none of the intention's {count} L7 permissions matches the request: {} ({})",
                    Decider::Default(*default),
                    default.action()
                )
            }
            Self::OtherInterpretation(path, verdict) => {
                format!(
                    "some servers interpret the request path as `{}`, and for that path, {}",
                    Redacted::new(path),
                    verdict.explain(intention)
                )
            }
        }
    }
}

/// Decides whether `source` may reach `destination`. Intentions that do not match both are ignored, and the order of
/// `intentions` does not matter.
pub fn decide<'a, 'b>(
    intentions: impl IntoIterator<Item = &'a Intention>,
    source: &Source<'_>,
    destination: impl Into<Target<'b>>,
    request: Option<&Request>,
    default: DefaultPolicy,
) -> Decision<'a> {
    let Target { service, port } = destination.into();
    let default = source.default_policy(default);
    let matching = Vec::from_iter(intentions.into_iter().filter(|intention| intention.applies_to(source, service)));
    let decide_port = |port| {
        let covering = matching.iter().copied().filter(|intention| intention.covers_port(port));
        decide_among(covering, request, default)
    };

    let decision = decide_port(port);
    if port.is_some() || !decision.is_allowed {
        return decision;
    }

    // The connection may be for any port.
    let named_ports = BTreeSet::from_iter(matching.iter().filter_map(|intention| intention.destination.port()));
    let denial = named_ports.into_iter().map(|port| decide_port(Some(port))).find(|decision| !decision.is_allowed);
    denial.unwrap_or(decision)
}

/// Decides by precedence among intentions that all apply.
fn decide_among<'a>(
    intentions: impl Iterator<Item = &'a Intention>,
    request: Option<&Request>,
    default: DefaultPolicy,
) -> Decision<'a> {
    let evaluated = intentions.map(|intention| (intention, evaluate_intention(intention, request, default)));
    let mut evaluated: Vec<_> = evaluated.collect();

    // At equal precedence, denying intentions sort first.
    evaluated.sort_by_key(|(intention, (action, _))| (intention.sort_key().0, *action, intention.sort_key()));
    let mut evaluated = evaluated.into_iter();

    let Some((winner, (action, verdict))) = evaluated.next() else {
        let is_allowed = default.action().is_allow();
        return Decision { is_allowed, decider: Decider::Default(default), overridden: Vec::new() };
    };

    let decider = verdict.map_or(Decider::L4(winner), |verdict| Decider::L7(winner, verdict));
    Decision { is_allowed: action.is_allow(), decider, overridden: evaluated.map(|(intention, _)| intention).collect() }
}

/// Evaluates one intention. Returns its action and, for an L7 intention, the reason.
fn evaluate_intention(
    intention: &Intention,
    request: Option<&Request>,
    default: DefaultPolicy,
) -> (Action, Option<L7Verdict>) {
    if let Effect::Action(action) = &intention.effect
        && (intention.jwt.is_none() || *action == Action::Deny)
    {
        return (*action, None);
    }

    let Some(request) = request else { return (Action::Deny, Some(L7Verdict::NoRequest)) };
    if intention.jwt.as_ref().is_some_and(|jwt| !jwt.is_met_by(request.claims())) {
        return (Action::Deny, Some(L7Verdict::JwtMissing));
    }

    let (action, verdict) = match &intention.effect {
        Effect::Action(action) => (*action, L7Verdict::JwtPresent),
        Effect::Permissions(permissions) => evaluate_permissions(permissions, request, default),
    };
    (action, Some(verdict))
}

fn evaluate_permissions(permissions: &[Permission], request: &Request, default: DefaultPolicy) -> (Action, L7Verdict) {
    let parts = match request.parts() {
        Ok(parts) => parts,
        Err(reason) => return (Action::Deny, L7Verdict::Ambiguous(reason.clone())),
    };

    let mut verdicts = parts.paths.iter().map(|path| (path, evaluate_path(permissions, path, parts, request, default)));
    let (_, canonical) = verdicts.next().expect("every path has a canonical form");

    if canonical.0.is_allow()
        && let Some((path, (_, verdict))) = verdicts.find(|(_, (action, _))| !action.is_allow())
    {
        return (Action::Deny, L7Verdict::OtherInterpretation(path.clone(), Box::new(verdict)));
    }
    canonical
}

fn evaluate_path(
    permissions: &[Permission],
    path: &str,
    parts: &RequestParts,
    request: &Request,
    default: DefaultPolicy,
) -> (Action, L7Verdict) {
    for (position, permission) in permissions.iter().enumerate() {
        match permission.matches(path, parts, request) {
            Some(true) => return (permission.action, L7Verdict::Permission(position)),
            Some(false) => {}
            None => return (Action::Deny, L7Verdict::Indeterminate(position)),
        }
    }
    (default.action(), L7Verdict::NoMatch(default))
}

impl Permission {
    fn unsupported_pattern(&self) -> Option<&Pattern> {
        self.patterns().find(|pattern| !pattern.is_supported())
    }

    /// Returns whether the permission matches the request, or `None` if that cannot be determined.
    fn matches(&self, path: &str, parts: &RequestParts, request: &Request) -> Option<bool> {
        let matches_method =
            self.methods.is_empty() || self.methods.iter().any(|method| method.as_str() == parts.method);
        if !matches_method || self.jwt.as_ref().is_some_and(|jwt| !jwt.is_met_by(request.claims())) {
            return Some(false);
        }

        let headers = self.headers.iter().map(|header| header.matches(parts, self.action));
        all_match(iter::once(self.path.matches(path)).chain(headers))
    }
}

/// Combines results with a three-valued AND: any `Some(false)` wins, and otherwise any `None` does.
fn all_match(tests: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut is_determinate = true;
    for test in tests {
        match test {
            Some(true) => {}
            Some(false) => return Some(false),
            None => is_determinate = false,
        }
    }
    is_determinate.then_some(true)
}

impl PathTest {
    fn matches(&self, path: &str) -> Option<bool> {
        match self {
            Self::Any => Some(true),
            Self::Exact(exact) => Some(path == exact),
            Self::Prefix(prefix) => Some(path.starts_with(prefix)),
            Self::Regex(pattern) => pattern.matches(path),
        }
    }
}

impl HeaderTest {
    fn matches(&self, parts: &RequestParts, action: Action) -> Option<bool> {
        let values = parts.header(&self.name);

        // A matcher that excludes a host also excludes its equivalent spellings. A matcher that allows a host allows
        // only the spelling that it names.
        let excludes_value = action.is_allow() == self.is_inverted;
        let is_match = match values {
            [host] if excludes_value && self.name.eq_ignore_ascii_case(HOST) => {
                let differs = |spelling: String| self.value.matches(&[spelling], true).map(|is_match| !is_match);
                !all_match(host_spellings(host).into_iter().map(differs))?
            }
            values => self.value.matches(values, self.ignores_case)?,
        };

        Some(is_match != self.is_inverted)
    }
}

impl ValueTest {
    /// Returns whether the header's values match. Returns `None` if a single-value matcher sees a repeated header,
    /// because the value that the upstream server uses is unknown.
    fn matches(&self, values: &[String], ignores_case: bool) -> Option<bool> {
        let fold = |text: &str| if ignores_case { text.to_ascii_lowercase() } else { text.to_owned() };
        match (self, values) {
            (Self::Present, values) => Some(!values.is_empty()),
            (_, []) => Some(false),
            (Self::Contains(part), values) => {
                let part = fold(part);
                Some(values.iter().any(|value| fold(value).contains(&part)))
            }
            (Self::Exact(exact), [value]) => Some(fold(value) == fold(exact)),
            (Self::Prefix(prefix), [value]) => Some(fold(value).starts_with(&fold(prefix))),
            (Self::Suffix(suffix), [value]) => Some(fold(value).ends_with(&fold(suffix))),
            (Self::Regex(pattern), [value]) => pattern.matches(value),
            (Self::Exact(_) | Self::Prefix(_) | Self::Suffix(_) | Self::Regex(_), _) => None,
        }
    }
}

#[cfg(test)]
mod tests;
