//! The failures, counts and reports of the live traffic, with a paused clock.

use carrack_base::live_traffic::{Cause, Peer, Role};
use carrack_proto::traffic::{ProxyStatus, Sample};
use tokio::time::{advance, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn pair(service: &str) -> Pair {
    Pair { service: Name::parse("service", service).unwrap(), role: Role::Destination, peer: Peer::Plaintext }
}

async fn attempt(traffic: &LiveTraffic, succeeds: bool) {
    advance(SECOND).await;

    let last_failure = (!succeeds).then(|| Failure::new(Cause::ServerError, "status 500", None));
    let activity = Activity {
        counts: Counts::for_attempt(true),
        last_failure,
        last_success: succeeds.then(Instant::now),
        has_earlier_success: false,
    };
    traffic.record(pair("web"), activity);
}

fn is_failing(traffic: &LiveTraffic) -> bool {
    !traffic.pairs.lock().current_failures().is_empty()
}

fn start_proxy(traffic: &Arc<LiveTraffic>, login: &ProxyLogin) -> ProxyRegistration {
    let proxy = traffic.register_proxy();
    let status = ProxyStatus { serial: vec![1; 20].into(), ..ProxyStatus::default() };
    assert!(proxy.update(&pair("web").service, &status, Instant::now(), login));
    proxy
}

fn sample(service: &str, counts: Counts) -> Sample {
    Sample { pair: Some(pair(service).to_wire()), counts: Some(counts.to_wire()), ..Sample::default() }
}

#[tokio::test(start_paused = true)]
async fn a_success_ends_a_failure_unless_it_is_intermittent() {
    let traffic = LiveTraffic::default();
    attempt(&traffic, false).await;
    attempt(&traffic, false).await;
    assert!(is_failing(&traffic));

    attempt(&traffic, true).await;
    assert!(!is_failing(&traffic));

    attempt(&traffic, false).await;
    attempt(&traffic, true).await;
    assert!(is_failing(&traffic));

    advance(10 * SECOND).await;
    assert!(!is_failing(&traffic));
}

#[tokio::test(start_paused = true)]
async fn only_traffic_or_an_open_connection_causes_a_report() {
    let traffic = Arc::<LiveTraffic>::default();
    let proxy = start_proxy(&traffic, &ProxyLogin::Accepted);
    assert!(traffic.is_idle());

    proxy.record(&sample("web", Counts::for_open(2)));
    for _ in 0..2 {
        assert_eq!(traffic.take_counts(), [(pair("web"), Counts::for_open(2))].into());
    }

    proxy.record(&sample("web", Counts::for_open(0)));
    assert!(traffic.is_idle());
}

#[tokio::test(start_paused = true)]
async fn a_proxy_reports_only_for_a_service_that_it_may_act_as() {
    let traffic = Arc::<LiveTraffic>::default();
    let accepted = start_proxy(&traffic, &ProxyLogin::Accepted);
    let refused = start_proxy(&traffic, &ProxyLogin::Refused("no rule".into()));

    accepted.record(&sample("db", Counts::for_attempt(false)));
    refused.record(&sample("web", Counts::for_attempt(false)));
    assert!(traffic.is_idle());

    let report = ReportCursor::new(traffic).next().await;
    assert_eq!((report.services[0].proxies.len(), report.services[0].waiting.len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_stream_sends_only_changes_and_a_new_stream_sends_everything() {
    let traffic = Arc::<LiveTraffic>::default();
    let mut cursor = ReportCursor::new(traffic.clone());
    assert!(timeout(60 * SECOND, cursor.next()).await.is_err());

    attempt(&traffic, false).await;
    cursor.next().await;
    assert!(timeout(60 * SECOND, cursor.next()).await.is_err());

    let resent = ReportCursor::new(traffic).next().await;
    assert_eq!(resent.services[0].failures[0].failure.as_ref().unwrap().age_ms, 60_000);

    let expired = cursor.next().await;
    assert_eq!(expired.services, []);
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_refreshed_although_another_pair_has_a_newer_one() {
    let traffic = Arc::<LiveTraffic>::default();
    let mut cursor = ReportCursor::new(traffic.clone());
    let failed = |detail| {
        let last_failure = Some(Failure::new(Cause::ServerError, detail, None));
        Activity { last_failure, ..Activity::default() }
    };
    attempt(&traffic, false).await;

    advance(SECOND).await;
    let delayed = failed("delayed");
    advance(SECOND).await;
    traffic.record(pair("api"), failed("newest"));
    cursor.next().await;

    traffic.record(pair("web"), delayed);
    let report = timeout(60 * SECOND, cursor.next()).await.unwrap();
    let web = report.services.iter().find(|report| report.service == "web").unwrap();
    assert_eq!(web.failures[0].failure.as_ref().unwrap().detail, "delayed");
}

#[tokio::test(start_paused = true)]
async fn undelivered_counts_become_a_gap_that_grows() {
    let traffic = LiveTraffic::default();
    attempt(&traffic, true).await;

    for _ in 0..3 {
        traffic.record_gap(traffic.take_counts().into_iter(), 10 * SECOND);
    }
    assert_eq!(traffic.take_counts(), [(pair("web"), Counts::for_gap(30 * SECOND))].into());
}

#[tokio::test(start_paused = true)]
async fn the_namespace_of_a_pair_without_room_is_reported() {
    let traffic = LiveTraffic::default();
    let connect = |service: &str| {
        traffic.record(pair(service), Activity { counts: Counts::for_attempt(true), ..Activity::default() });
    };

    connect("web");
    assert_eq!(traffic.take_full_namespaces(10), [""; 0]);

    (0..pairs::PAIRS_MAX).for_each(|number| connect(&format!("web-{number}")));
    assert_eq!(traffic.take_full_namespaces(10), ["default"]);
}
