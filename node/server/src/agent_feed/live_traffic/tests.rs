//! The windows, gaps and limits of the store, with a paused clock.

use carrack_base::live_traffic::{Peer, REPORT_INTERVAL, Role};
use carrack_proto::traffic;

use super::*;

const START: Timestamp = Timestamp(1_800_000_000_000);

fn pair(service: &str, client: usize) -> Pair {
    let peer = Peer::Id(format!("spiffe://x.test/ns/default/dc/dc1/svc/client-{client}").parse().unwrap());
    Pair { service: Name::parse_service("service", service).unwrap(), role: Role::Destination, peer }
}

fn add(store: &LiveTrafficStore, pair: Pair, counts: Counts, now: Timestamp) {
    store.add(pair, &counts, &Name::parse("node", "n1").unwrap(), now);
}

fn read(store: &LiveTrafficStore, namespace: &str, now: Timestamp) -> SeriesResponse {
    let query = SeriesQuery { service: String::new(), namespaces: vec![namespace.into()], now_ms: now.0 };
    store.read(&query, &"x.test".parse().unwrap())
}

#[tokio::test(start_paused = true)]
async fn steady_traffic_has_the_same_rate_and_open_connections_at_every_instant() {
    let store = LiveTrafficStore::default();
    let mut counts = Counts::for_open(4);
    counts.requests = 100;

    for second in 0..200 {
        let now = START.plus(Duration::from_secs(second));
        if second % REPORT_INTERVAL.as_secs() == 1 {
            add(&store, pair("web", 0), counts, now);
        }

        let series = read(&store, "default", now).series;
        assert_eq!(series.is_empty(), second < 2, "at {second} s");

        for traffic::Series { window, report_ages, .. } in series {
            let window = window.unwrap();
            let expected = if second < 22 { 100 * report_ages.len() } else { 300 };
            assert_eq!((window.requests as usize, window.open), (expected, 4), "at {second} s");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_marks_each_minute_that_it_touches() {
    let store = LiveTrafficStore::default();
    let now = START.plus(Duration::from_secs(30));
    add(&store, pair("web", 0), Counts::for_gap(Duration::from_secs(100)), now);
    add(&store, pair("web", 1), Counts::for_gap(Duration::MAX), now);

    let series = read(&store, "default", now.plus(Duration::from_secs(2))).series;
    let gaps = |index: usize| series[index].minutes.values().filter(|counts| counts.gap_seconds > 0).count();
    assert_eq!((gaps(0), gaps(1)), (3, MINUTES));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_pairs_evicts_nothing_and_leaves_room_until_it_expires() {
    let store = LiveTrafficStore::default();
    let counts = Counts::for_attempt(false);
    let later = START.plus(Duration::from_secs(2));

    add(&store, pair("quiet/web", 0), counts, START);
    for number in 0..2 * SERIES_MAX {
        add(&store, pair(&format!("loud/web-{}", number % 100), number), counts, START);
    }
    for number in 0..2 * SERIES_PER_SERVICE_MAX {
        add(&store, pair("late/web", number), counts, START);
    }

    let [quiet, loud, late] = ["quiet", "loud", "late"].map(|namespace| read(&store, namespace, later));
    assert_eq!((quiet.series.len(), quiet.full_namespaces.len()), (1, 0));
    assert!(loud.series.len() < SERIES_MAX && loud.full_namespaces == ["loud"]);
    assert_eq!(late.series.len(), SERIES_PER_SERVICE_MAX);

    tokio::time::advance(HISTORY).await;
    assert_eq!(read(&store, "loud", START.plus(HISTORY)).full_namespaces.len(), 0);
    assert!(store.table.lock().series.is_empty() && store.by_service.is_empty());
}
