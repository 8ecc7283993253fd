//! Creates ACL tokens. Each function panics if the server refuses the token.

use serde_json::json;

use crate::http::{Http, put};

/// Creates the namespace `team`, and returns a client of its administrator.
pub fn team_administrator(operator: &Http) -> Http {
    put(operator, "/v1/namespace", &json!({ "Name": "team" }));
    let rules = r#"acl = "write" service_prefix "" { policy = "write" intentions = "write" }"#;
    put(operator, "/v1/acl/policy?ns=team", &json!({ "Name": "admin", "Rules": rules }));
    let token = put(operator, "/v1/acl/token?ns=team", &json!({ "Policies": [{ "Name": "admin" }] })).json();
    operator.with_token(token["SecretID"].as_str().expect("the token has no SecretID"))
}
