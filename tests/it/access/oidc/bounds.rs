//! The rate limit, and the bounds on provider calls. Neither affects workload logins or existing tokens.

use std::thread;

use carrack_tests::{
    http::{put, runtime},
    oidc::{Behavior, Endpoint, Fault},
    platform::Platform,
    tokens, wait,
};
use futures::future::try_join_all;
use serde_json::json;

use super::{CALLBACK, Fixture, expect_ok, expect_provider_unavailable, post};

const REQUESTS_PER_SECOND: usize = 20;
const PROVIDER_CALLS_MAX: usize = 16;

fn expect_workload_login(fixture: &Fixture) {
    let platform = Platform::new();
    put(&fixture.admin(), "/v1/acl/auth-method", &platform.method("workloads", &[]));
    fixture.bind("workloads", "", "web");

    let login = json!({ "AuthMethod": "workloads", "BearerToken": platform.token(json!({ "sub": "web" })) });
    let response = fixture.cluster.any().client().send("POST", "/v1/acl/login", Some(&login));
    expect_ok(&response.expect("the HTTP request failed"));
}

#[test]
fn sign_in_requests_are_rate_limited() {
    let fixture = Fixture::start();
    let client = fixture.cluster.any().client();
    let mut callback = fixture.authorize("sso");
    callback["State"] = json!("invalid");

    let refusal = wait::until("a burst to exceed the rate limit", || {
        let burst = (0..3 * REQUESTS_PER_SECOND).map(|_| client.send_async("POST", CALLBACK, Some(&callback)));
        let responses = runtime().block_on(try_join_all(burst))?;
        responses.into_iter().find(|response| response.status == 429).ok_or("every request was admitted".into())
    });
    assert!(refusal.header("retry-after").is_some(), "{refusal:?}");

    expect_workload_login(&fixture);
    expect_ok(&fixture.sign_in("sso"));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn calls_to_a_hanging_provider_are_bounded_and_time_out() {
    let fixture = Fixture::start();
    let client = fixture.cluster.any().client();
    let token = expect_ok(&fixture.sign_in("sso"));
    let callback = fixture.authorize("sso");
    fixture.provider.set_behavior(Behavior::with_fault(Endpoint::Token, Fault::Hang));

    let exchanges_before = fixture.provider.request_count(Endpoint::Token);
    let hanging_calls = || fixture.provider.request_count(Endpoint::Token) - exchanges_before;

    thread::scope(|scope| {
        for _ in 0..PROVIDER_CALLS_MAX {
            scope.spawn(|| expect_provider_unavailable(&post(&client, CALLBACK, &callback), "timed out"));
        }
        wait::until("the calls to reach the provider", || {
            wait::holds(hanging_calls() == PROVIDER_CALLS_MAX, || format!("{} calls", hanging_calls()))
        });

        // This is only the 20th sign-in request, so the rate limit cannot cause the refusal.
        let excess = client.send("POST", CALLBACK, Some(&callback)).unwrap();
        assert_eq!(excess.status, 429, "{}", excess.body);
        assert_eq!(hanging_calls(), PROVIDER_CALLS_MAX);

        expect_workload_login(&fixture);
        client.with_token(tokens::secret(&token)).read("/v1/acl/token/self").unwrap();
    });

    expect_ok(&fixture.sign_in_with("sso", Behavior::default()));
}
