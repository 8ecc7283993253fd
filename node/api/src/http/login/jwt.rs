//! Auth methods of the type `jwt`: what a platform has signed for its workload, verified by the platform's public keys. The settings are
//! Consul's.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{given::Given, time::Timestamp};
use carrack_host::keys::public::{blocks, expect_public};
use carrack_outside::platform::remote::Remote;
use jsonwebtoken::{
    Algorithm, DecodingKey, Validation, decode, decode_header,
    jwk::{Jwk, JwkSet},
};
use serde_json::{Map, Value, json};

use super::{
    super::{error::HttpError, fields::Fields},
    keys::KeySet,
};

/// How long a token without `exp` is taken after it was issued, and one without `nbf` before it ends, if nothing else is set.
const LEEWAY: Duration = Duration::from_secs(150);
/// How far the platform's clock may be off, if nothing else is set.
const CLOCK_SKEW: Duration = Duration::from_secs(60);
/// The most keys, audiences and mappings.
const LIST_MAX: usize = 64;

/// Those of public keys: whoever knows one that is shared could sign too.
const ALGORITHMS: [(&str, Algorithm); 9] = [
    ("RS256", Algorithm::RS256),
    ("RS384", Algorithm::RS384),
    ("RS512", Algorithm::RS512),
    ("PS256", Algorithm::PS256),
    ("PS384", Algorithm::PS384),
    ("PS512", Algorithm::PS512),
    ("ES256", Algorithm::ES256),
    ("ES384", Algorithm::ES384),
    ("EdDSA", Algorithm::EdDSA),
];

/// Where the platform's keys are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeySource {
    /// In the settings: PEM, or key sets as the platform prints them.
    Given(Vec<String>),
    /// A key set behind a URL.
    Url(Remote),
    /// Behind what an OpenID provider says of itself.
    Discovery(Remote),
}

/// The settings of a method.
#[derive(Clone, Debug)]
pub(in crate::http) struct JwtMethod {
    pub(super) keys: KeySource,
    algorithms: Vec<Algorithm>,
    issuer: Option<String>,
    audiences: Vec<String>,
    claims: BTreeMap<String, String>,
    lists: BTreeMap<String, String>,
    expiration_leeway: Duration,
    not_before_leeway: Duration,
    clock_skew: Duration,
}

fn bad(text: impl Into<String>) -> HttpError {
    HttpError::BadRequest(format!("Invalid Auth Method: {}", text.into()))
}

impl JwtMethod {
    /// Checks settings that somebody writes now.
    pub(in crate::http) fn check(config: Value) -> Result<(), HttpError> {
        match Self::read(config)?.keys {
            KeySource::Given(texts) => check_given(&texts),
            KeySource::Url(_) | KeySource::Discovery(_) => Ok(()),
        }
    }

    /// Reads settings.
    pub(in crate::http) fn read(config: Value) -> Result<Self, HttpError> {
        let mut fields = Fields::of_value("Config", config)?;
        let given = fields.texts("JWTValidationPubKeys")?;
        let remote = |url: Option<String>, ca: Option<String>| url.map(|url| Remote { url, ca });
        let url = remote(fields.some_text("JWKSURL")?, fields.some_text("JWKSCACert")?);
        let discovery = remote(fields.some_text("OIDCDiscoveryURL")?, fields.some_text("OIDCDiscoveryCACert")?);
        let sources = [
            (!given.is_empty()).then_some(KeySource::Given(given)),
            url.map(KeySource::Url),
            discovery.map(KeySource::Discovery),
        ];
        let mut sources = sources.into_iter().flatten();
        let (Some(keys), None) = (sources.next(), sources.next()) else {
            return Err(bad("exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set"));
        };
        let names = fields.texts("JWTSupportedAlgs")?;
        let algorithms = names.iter().map(|name| algorithm(name)).collect::<Result<Vec<_>, _>>()?;
        let method = Self {
            keys,
            algorithms: if algorithms.is_empty() {
                ALGORITHMS.map(|(_, algorithm)| algorithm).into()
            } else {
                algorithms
            },
            issuer: fields.some_text("BoundIssuer")?,
            audiences: fields.texts("BoundAudiences")?,
            claims: mappings(&mut fields, "ClaimMappings")?,
            lists: mappings(&mut fields, "ListClaimMappings")?,
            expiration_leeway: fields.span("ExpirationLeeway")?.unwrap_or(LEEWAY),
            not_before_leeway: fields.span("NotBeforeLeeway")?.unwrap_or(LEEWAY),
            clock_skew: fields.span("ClockSkewLeeway")?.unwrap_or(CLOCK_SKEW),
        };
        fields.ignore(&["VerboseOIDCLogging", "OIDCScopes", "OIDCACRValues"]);
        fields.finish()?;
        match &method.keys {
            KeySource::Given(keys) => drop(given_keys(keys)?),
            KeySource::Url(remote) | KeySource::Discovery(remote) => remote.check().map_err(bad)?,
        }
        let most = [method.audiences.len(), method.claims.len(), method.lists.len()].into_iter().max();
        if most.is_some_and(|most| most > LIST_MAX) {
            return Err(bad(format!("at most {LIST_MAX} audiences and mappings are allowed")));
        }
        Ok(method)
    }

    /// What selectors and bind names can ask for.
    pub(super) fn variables(&self) -> Vec<String> {
        let values = self.claims.values().map(|name| format!("value.{name}"));
        values.chain(self.lists.values().map(|name| format!("list.{name}"))).collect()
    }

    /// The fields that a token proves; the reason says nothing of its text.
    pub(super) fn verify(&self, token: &str, keys: &KeySet, now: Timestamp) -> Result<Value, String> {
        let header = decode_header(token).map_err(|_| "it is no JWT")?;
        if !self.algorithms.contains(&header.alg) {
            return Err(format!("it is signed by {:?}, which this auth method does not take", header.alg));
        }
        let mut validation = Validation::new(header.alg);
        validation.required_spec_claims.clear();
        // Times and audiences are looked at below: by the datacenter's clock, with the leeways of the method.
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        let mut candidates = keys.candidates(header.kid.as_deref());
        let claims = candidates.find_map(|key| decode::<Map<String, Value>>(token, key, &validation).ok());
        let claims = claims.ok_or("its signature is by none of the keys of this auth method")?.claims;
        self.check_times(&claims, now)?;
        if let Some(issuer) = &self.issuer
            && claims.get("iss").and_then(Value::as_str) != Some(issuer)
        {
            return Err(format!("its issuer is not {issuer}"));
        }
        let audiences = texts(claims.get("aud"));
        if !self.audiences.is_empty() && !audiences.iter().any(|audience| self.audiences.contains(audience)) {
            return Err(format!("it is for none of the audiences {}", self.audiences.join(", ")));
        }
        let claims = Value::Object(claims);
        let value = self.claims.iter().map(|(claim, name)| {
            let text = texts(found(&claims, claim)).into_iter().next().unwrap_or_default();
            (name.clone(), json!(text))
        });
        let list = self.lists.iter().map(|(claim, name)| (name.clone(), json!(texts(found(&claims, claim)))));
        Ok(json!({ "value": value.collect::<Map<_, _>>(), "list": list.collect::<Map<_, _>>() }))
    }

    /// One of the three times must be there; what is missing follows from the others.
    fn check_times(&self, claims: &Map<String, Value>, now: Timestamp) -> Result<(), String> {
        let time = |name: &str| {
            let seconds = claims.get(name)?.as_f64().filter(|seconds| *seconds >= 0.0)?;
            Duration::try_from_secs_f64(seconds).ok().map(|since| Timestamp::EPOCH.plus(since))
        };
        let (issued, begins, ends) = (time("iat"), time("nbf"), time("exp"));
        let Some(latest) = issued.max(begins).max(ends) else {
            return Err("it has none of the claims exp, nbf and iat".into());
        };
        let ends = ends.unwrap_or_else(|| latest.plus(self.expiration_leeway));
        let begins = begins.or(issued).unwrap_or_else(|| ends.minus(self.not_before_leeway));
        if now > ends.plus(self.clock_skew) {
            return Err(format!("it has expired at {ends}, and it is {now}"));
        }
        if now.plus(self.clock_skew) < begins {
            return Err(format!("it is not valid before {begins}, and it is {now}"));
        }
        Ok(())
    }
}

fn algorithm(name: &str) -> Result<Algorithm, HttpError> {
    let found = ALGORITHMS.iter().find(|(known, _)| *known == name).map(|(_, algorithm)| *algorithm);
    let known = ALGORITHMS.map(|(known, _)| known).join(", ");
    found.ok_or_else(|| bad(format!("the algorithm `{}` in JWTSupportedAlgs is none of {known}", Given::new(name))))
}

/// A claim by its name, or by a JSON pointer to where it stands.
fn found<'a>(claims: &'a Value, claim: &str) -> Option<&'a Value> {
    if claim.starts_with('/') { claims.pointer(claim) } else { claims.get(claim) }
}

fn texts(value: Option<&Value>) -> Vec<String> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    };
    match value {
        Some(Value::Array(values)) => values.iter().filter_map(text).collect(),
        value => value.and_then(text).into_iter().collect(),
    }
}

fn mappings(fields: &mut Fields, name: &'static str) -> Result<BTreeMap<String, String>, HttpError> {
    let wrong = || bad(format!("{name} must map claims to names, as in {{\"sub\": \"account\"}}"));
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    match fields.value(name) {
        Value::Null => Ok(BTreeMap::new()),
        Value::Object(map) => {
            let pairs = map.into_iter().map(|(claim, name)| {
                let name = name.as_str().filter(|name| is_name(name)).ok_or_else(wrong)?;
                Ok((claim, name.to_owned()))
            });
            pairs.collect()
        }
        _ => Err(wrong()),
    }
}

/// The keys in the settings: blocks in PEM, or a set of keys as `kubectl get --raw /openid/v1/jwks` prints it.
pub(super) fn given_keys(texts: &[String]) -> Result<KeySet, HttpError> {
    let mut keys = KeySet::default();
    for (place, text) in texts.iter().enumerate().take(LIST_MAX) {
        if is_set(text) {
            keys.add_set(text).map_err(|why| bad(format!("JWTValidationPubKeys[{place}]: {why}")))?;
            continue;
        }
        let mut read = blocks(text).take(LIST_MAX).filter_map(key_in).peekable();
        if read.peek().is_none() {
            return Err(no_key(place));
        }
        read.for_each(|key| keys.add(None, key));
    }
    Ok(keys)
}

/// What is written is stricter than what a former release has stored: nothing private, and nothing that would be left out in silence.
fn check_given(texts: &[String]) -> Result<(), HttpError> {
    if texts.len() > LIST_MAX || texts.iter().any(|text| blocks(text).nth(LIST_MAX).is_some()) {
        return Err(bad(format!("JWTValidationPubKeys has more than {LIST_MAX} keys")));
    }
    for (place, text) in texts.iter().enumerate() {
        expect_public(text).map_err(|why| bad(format!("JWTValidationPubKeys[{place}]: {why}")))?;
        if !is_set(text) && blocks(text).any(|block| key_in(block).is_none()) {
            return Err(no_key(place));
        }
    }
    Ok(())
}

fn is_set(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

fn key_in(pem: &str) -> Option<DecodingKey> {
    let read = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
    read.iter().find_map(|read| read(pem.as_bytes()).ok())
}

fn no_key(place: usize) -> HttpError {
    bad(format!("JWTValidationPubKeys[{place}] is no public key in PEM, nor a set of keys in JSON"))
}

impl KeySet {
    /// Adds those of a JSON Web Key Set (RFC 7517) that can verify; what else is in it is for others.
    pub(super) fn add_set(&mut self, text: &str) -> Result<(), String> {
        let set: Value = serde_json::from_str(text).map_err(|_| "it is no JSON")?;
        let keys = set["keys"].as_array().ok_or("it has no list `keys`")?;
        let known = JwkSet { keys: keys.iter().filter_map(Jwk::deserialize_lenient).collect() };
        for jwk in known.keys.iter().take(LIST_MAX) {
            if let Ok(key) = DecodingKey::from_jwk(jwk) {
                self.add(jwk.common.key_id.clone(), key);
            }
        }
        if self.is_empty() { Err("none of its keys can verify a signature".into()) } else { Ok(()) }
    }
}

/// A key of a kind that is not known is left out, and the others count.
trait Lenient: Sized {
    fn deserialize_lenient(value: &Value) -> Option<Self>;
}

impl Lenient for Jwk {
    fn deserialize_lenient(value: &Value) -> Option<Self> {
        serde_json::from_value(value.clone()).ok()
    }
}

#[cfg(test)]
mod tests;
