//! The times of a token, and where its claims stand.

use super::*;

fn method(config: Value) -> JwtMethod {
    let mut all = json!({ "JWKSURL": "https://keys.example/jwks" });
    all.as_object_mut().unwrap().extend(config.as_object().unwrap().clone());
    JwtMethod::read(all).unwrap()
}

#[test]
fn a_token_holds_between_its_times_and_a_leeway() {
    let method = method(json!({ "ExpirationLeeway": "100s", "NotBeforeLeeway": "50s", "ClockSkewLeeway": "10s" }));
    for (claims, from, to) in [
        (json!({ "exp": 2000, "nbf": 1000 }), 990, 2010),
        (json!({ "exp": 2000, "iat": 1500 }), 1490, 2010),
        // What is missing follows from the rest.
        (json!({ "iat": 1500 }), 1490, 1610),
        (json!({ "exp": 2000 }), 1940, 2010),
        (json!({ "exp": 2000.5, "nbf": 1000 }), 990, 2010),
    ] {
        let Value::Object(claims) = claims else { unreachable!("each is an object") };
        let holds = |seconds| method.check_times(&claims, Timestamp::from_seconds(seconds)).is_ok();
        assert_eq!([holds(from - 1), holds(from), holds(to), holds(to + 1)], [false, true, true, false], "{claims:?}");
    }
    let none = method.check_times(&Map::new(), Timestamp::from_seconds(1)).unwrap_err();
    assert_eq!(none, "it has none of the claims exp, nbf and iat");
}

#[test]
fn claims_are_found_by_name_or_pointer_and_lists_stay_lists() {
    let claims = json!({ "sub": "a", "groups": ["x", 2], "deep": { "a/b": true } });
    assert_eq!(texts(found(&claims, "groups")), ["x", "2"]);
    assert_eq!(texts(found(&claims, "/deep/a~1b")), ["true"]);
    assert_eq!(texts(found(&claims, "/absent")), [""; 0]);
}

#[test]
fn every_key_of_a_text_counts_and_none_is_private_or_left_out() {
    let keys = [rcgen::KeyPair::generate().unwrap(), rcgen::KeyPair::generate().unwrap()];
    let both = keys.each_ref().map(rcgen::KeyPair::public_key_pem).concat();
    assert_eq!(given_keys(std::slice::from_ref(&both)).unwrap().candidates(None).count(), 2);
    let check = |text: String| JwtMethod::check(json!({ "JWTValidationPubKeys": [text] })).map_err(|it| it.to_string());
    assert_eq!(check(both.clone()), Ok(()));
    let refused = check(format!("{both}{}", keys[0].serialize_pem())).unwrap_err();
    assert!(refused.contains("neither PUBLIC KEY, RSA PUBLIC KEY nor CERTIFICATE"), "{refused}");
    let unread = format!("{both}-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n");
    assert!(check(unread).unwrap_err().contains("is no public key in PEM"));
    let jwk =
        json!({ "kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo", "d": "AQAB" });
    let refused = check(json!({ "keys": [jwk] }).to_string()).unwrap_err();
    assert!(refused.contains("keys[0] has the member `d`, which is private"), "{refused}");
}
