//! The key cache against a provider on loopback. Tests age the cache entry instead of waiting.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::{Json, Router, http::StatusCode, response::Redirect, routing::get};
use carrack_base::jwt::{algorithm::Algorithm, token::UnverifiedToken};
use futures::{FutureExt, future::join_all};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{super::tests::Issuer, *};

#[derive(Clone)]
enum Reply {
    Keys(Value),
    Fail,
    /// Requests wait until the reply changes.
    Hold,
}

struct Fixture {
    cache: JwksCache,
    issuer: Issuer,
    url: String,
    reply: watch::Sender<Reply>,
    requests: Arc<AtomicUsize>,
}

impl Fixture {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/keys", listener.local_addr().unwrap());
        let issuer = Issuer::new();
        let (reply, replies) = watch::channel(Reply::Keys(issuer.jwks("k")));
        let requests = Arc::new(AtomicUsize::new(0));

        let counter = requests.clone();
        let keys = move || {
            counter.fetch_add(1, Ordering::SeqCst);
            let mut replies = replies.clone();
            async move {
                let reply = replies.wait_for(|reply| !matches!(reply, Reply::Hold)).await.unwrap().clone();
                if let Reply::Keys(keys) = reply { Ok(Json(keys)) } else { Err(StatusCode::BAD_GATEWAY) }
            }
        };

        let document = Json(json!({ "issuer": format!("{url}/"), "jwks_uri": format!("{url}/moved") }));
        let router = Router::new()
            .route("/keys", get(keys))
            .route("/keys/.well-known/openid-configuration", get(document))
            .route("/keys/moved", get(Redirect::temporary("/keys")))
            .route("/keys/loop", get(Redirect::temporary("/keys/loop")));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { cache: JwksCache::default(), issuer, url, reply, requests }
    }

    fn endpoint(&self, suffix: &str) -> KeyEndpoint {
        KeyEndpoint::Jwks(RemoteEndpoint { url: format!("{}{suffix}", self.url), ca: None })
    }

    async fn verify_at(&self, endpoint: KeyEndpoint, id: &str) -> Result<Option<String>, VerifyError> {
        let token = self.issuer.sign(json!({ "kid": id }), "{}");
        let token = UnverifiedToken::parse(&token).unwrap();
        let token = token.check(&Algorithm::ALL).unwrap();
        self.cache.verify(&KeySource::Remote(endpoint), &token).await.map(|verified| verified.discovered_issuer)
    }

    async fn verify(&self, id: &str) -> Result<(), VerifyError> {
        self.verify_at(self.endpoint(""), id).await.map(drop)
    }

    fn age(&self, duration: Duration) {
        self.cache.state_of(&self.endpoint("")).send_modify(|state| {
            state.finished_at.iter_mut().for_each(|at| *at -= duration);
            state.keys.iter_mut().for_each(|(_, at)| *at -= duration);
        });
    }

    async fn wait_for_fetch(&self) {
        let mut updates = self.cache.state_of(&self.endpoint("")).subscribe();
        updates.wait_for(|state| !state.is_fetching).await.unwrap();
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn concurrent_logins_share_a_fetch_that_survives_cancellation() {
    let fixture = Fixture::start().await;
    assert_eq!(fixture.verify("k").now_or_never(), None, "the first login starts the fetch and is dropped");
    assert!(join_all((0..40).map(|_| fixture.verify("k"))).await.iter().all(Result::is_ok));
    assert_eq!(fixture.requests(), 1);
}

#[tokio::test]
async fn cached_keys_are_used_while_a_refresh_runs_or_fails() {
    let fixture = Fixture::start().await;
    fixture.verify("k").await.unwrap();

    fixture.reply.send_replace(Reply::Hold);
    fixture.age(REFRESH_AFTER);
    assert_eq!(fixture.verify("k").now_or_never(), Some(Ok(())));

    fixture.reply.send_replace(Reply::Fail);
    fixture.wait_for_fetch().await;
    fixture.verify("k").await.unwrap();
    let Err(VerifyError::Refused(reason)) = fixture.verify("new").await else { panic!("expected a refusal") };
    assert!(reason.contains("`new` is not in the key set") && reason.contains("502"), "{reason}");
    assert_eq!(fixture.requests(), 2);

    fixture.age(KEY_AGE_MAX);
    for _ in 0..2 {
        assert!(matches!(fixture.verify("k").await, Err(VerifyError::Unavailable(reason)) if reason.contains("502")));
    }
    assert_eq!(fixture.requests(), 3, "the second login does not repeat the failed fetch");

    fixture.reply.send_replace(Reply::Keys(fixture.issuer.jwks("k")));
    fixture.age(FETCH_PAUSE_WITHOUT_KEYS);
    fixture.verify("k").await.unwrap();
}

#[tokio::test]
async fn rotated_keys_replace_the_cached_ones() {
    let mut fixture = Fixture::start().await;
    fixture.verify("k").await.unwrap();

    for id in ["k", "new"] {
        fixture.issuer = Issuer::new();
        fixture.reply.send_replace(Reply::Keys(fixture.issuer.jwks(id)));
        fixture.age(FETCH_PAUSE);
        fixture.verify(id).await.unwrap();
    }

    fixture.reply.send_replace(Reply::Keys(Issuer::new().jwks("newer")));
    fixture.age(REFRESH_AFTER);
    fixture.verify("new").await.unwrap();
    fixture.wait_for_fetch().await;
    assert!(matches!(fixture.verify("new").await, Err(VerifyError::Refused(_))));
}

#[tokio::test]
async fn discovery_has_its_own_entry_and_follows_a_bounded_number_of_redirects() {
    let fixture = Fixture::start().await;
    assert_eq!(fixture.verify_at(fixture.endpoint(""), "k").await, Ok(None));

    let discovery = KeyEndpoint::Discovery(fixture.endpoint("").remote().clone());
    assert_eq!(fixture.verify_at(discovery, "k").await, Ok(Some(format!("{}/", fixture.url))));

    let Err(VerifyError::Unavailable(reason)) = fixture.verify_at(fixture.endpoint("/loop?key=hunter2"), "k").await
    else {
        panic!("expected the fetch to fail")
    };
    assert!(reason.contains("more than 10 redirects") && !reason.contains("hunter2"), "{reason}");
}

#[tokio::test]
async fn the_cache_is_bounded() {
    let fixture = Fixture::start().await;
    for index in 0..=ENDPOINTS_MAX {
        fixture.cache.state_of(&fixture.endpoint(&index.to_string()));
    }
    assert_eq!(fixture.cache.entries.lock().len(), ENDPOINTS_MAX);
}
