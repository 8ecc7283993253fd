//! Property test: `explain`, `authorize` and ext_authz agree on random intentions and requests.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use carrack_proto::envoy_auth::{HeaderMap, HeaderValue, HttpRequest};
use carrack_tests::wait;
use reqwest::Url;
use serde_json::{Value, json};

use super::{Federation, PARTNER_API, PARTNER_WORKLOAD};

const ROUNDS: usize = 25;
const REQUESTS_PER_CLIENT: usize = 12;
const SEGMENTS: [&str; 10] = ["admin", "admin", "v1", "secret", "admin;x", ";", "", "..", "%61dmin", "secret%3Bx"];
const HOSTS: [&str; 4] = ["admin.internal", "ADMIN.internal:8443", "web", "web:8443"];
const ROLES: [&str; 3] = ["admin", "Admin", "user"];
const METHODS: [&str; 2] = ["GET", "POST"];

/// A deterministic pseudorandom generator.
struct Generator(u64);

impl Generator {
    fn below(&mut self, limit: usize) -> usize {
        self.0 += 1;
        let roll = BuildHasherDefault::<DefaultHasher>::default().hash_one(self.0);
        usize::try_from(roll >> 40).expect("the random number does not fit in usize") % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn permission(&mut self) -> Value {
        let header = |generator: &mut Self, name: &str, values: &[&str]| {
            let test = generator.pick(&["Exact", "Prefix", "Suffix", "Contains"]);
            json!({ "Header": [{ "Name": name, test: generator.pick(values), "Invert": generator.below(4) == 0 }] })
        };

        let http = match self.below(6) {
            0 => json!({ "PathPrefix": self.pick(&["/", "/admin", "/v1/"]) }),
            1 => json!({ "PathExact": self.pick(&["/secret", "/admin/v1"]) }),
            2 => json!({ "PathRegex": "/(admin|secret)(/.*)?", "Methods": [self.pick(&METHODS)] }),
            3 => header(self, "X-Role", &ROLES),
            _ => header(self, "Host", &HOSTS),
        };
        json!({ "Action": self.pick(&["allow", "deny"]), "HTTP": http })
    }

    fn source(&mut self, name: &str) -> Option<Value> {
        match self.below(6) {
            0 => None,
            1 => Some(json!({ "Name": name, "Action": self.pick(&["allow", "deny"]) })),
            _ => {
                let permissions: Vec<Value> = (0..=self.below(4)).map(|_| self.permission()).collect();
                Some(json!({ "Name": name, "Permissions": permissions }))
            }
        }
    }
}

/// A request as Envoy passes it to ext_authz: `Host` is called `:authority`.
fn as_envoy_sends_it(method: &str, path: &str, host: &str, roles: &[&str]) -> HttpRequest {
    let pseudo_headers = [(":authority", host), (":path", path), (":method", method), (":scheme", "https")];
    let headers = pseudo_headers.into_iter().chain(roles.iter().map(|role| ("x-role", *role))).map(|(key, value)| {
        HeaderValue { key: key.into(), raw_value: value.as_bytes().to_vec().into(), ..HeaderValue::default() }
    });
    let header_map = Some(HeaderMap { headers: headers.collect() });
    HttpRequest { method: method.into(), path: path.into(), header_map, ..HttpRequest::default() }
}

fn explain(federation: &Federation, source: &str, request: &[(&str, String)]) -> Value {
    let mut url = Url::parse("http://localhost/").expect("failed to parse the URL");
    url.query_pairs_mut().extend_pairs([("source", source), ("destination", "web")]).extend_pairs(request);
    let path = format!("/v1/carrack/intention/explain?{}", url.query().expect("the URL has no query"));
    federation.ours.client().read(&path).expect("the explain request failed")
}

#[test]
fn explain_authorize_and_ext_authz_agree_on_random_rules_and_requests() {
    let federation = Federation::form("allow");
    let own_id = |service: &str| format!("spiffe://ours.test/ns/default/dc/dc1/svc/{service}");
    let mut generator = Generator(0);
    let mut outcomes = BTreeSet::new();

    for round in 0..ROUNDS {
        // `marker` is a source that only this round's config entry allows. Once the agent allows it, the agent has
        // received the whole entry.
        let marker = format!("{PARTNER_WORKLOAD}/round-{round}");
        let sources = ["api", "*", PARTNER_API, PARTNER_WORKLOAD].into_iter().filter_map(|name| generator.source(name));
        let sources: Vec<Value> = sources.chain([json!({ "Name": marker, "Action": "allow" })]).collect();
        let entry = json!({ "Kind": "service-intentions", "Name": "web", "Sources": sources });

        let server = federation.ours.client();
        let written = server.send("PUT", "/v1/config", Some(&entry)).expect("the HTTP request failed");
        assert_eq!(written.status, 200, "{}", written.body);
        wait::until("the agent to have the entry", || wait::holds(federation.ext_authz(&marker, None)?, String::new));

        for source in ["api", "other", PARTNER_API, PARTNER_WORKLOAD] {
            let client = if source.starts_with("spiffe:") { source.to_owned() } else { own_id(source) };
            let is_allowed = explain(&federation, source, &[])["Allowed"] == true;
            let body = json!({ "Target": "web", "ClientCertURI": client });
            assert_eq!(
                federation.authorize(&body),
                [is_allowed; 2],
                "wrong authorize decision for {source} under {entry}"
            );
            assert_eq!(
                federation.ext_authz(&client, None),
                Ok(is_allowed),
                "wrong ext_authz decision for {source} under {entry}"
            );

            for _ in 0..REQUESTS_PER_CLIENT {
                let segments: Vec<&str> = (0..=generator.below(3)).map(|_| generator.pick(&SEGMENTS)).collect();
                let path = format!("/{}{}", segments.join("/"), generator.pick(&["", "?a=/admin"]));
                let method = generator.pick(&METHODS);
                let host = generator.pick(&HOSTS);
                let roles: Vec<&str> = (0..generator.below(3)).map(|_| generator.pick(&ROLES)).collect();
                let mut request =
                    vec![("method", method.into()), ("path", path.clone()), ("header", format!("Host: {host}"))];
                request.extend(roles.iter().map(|role| ("header", format!("X-Role: {role}"))));

                let explained = explain(&federation, source, &request);
                let decided = federation.ext_authz(&client, Some(as_envoy_sends_it(method, &path, host, &roles)));
                assert_eq!(decided, Ok(explained["Allowed"] == true), "{source}: {request:?}: {explained}");
                outcomes.insert((source, explained["Allowed"] == true));
            }
        }
    }

    assert_eq!(outcomes.len(), 8, "expected each client to be both allowed and denied: {outcomes:?}");
}
