//! Checks, lookups and addresses that hang must not affect the results of others.

use super::*;

/// Registers 200 instances of 20 services, whose names sort after `app`.
async fn register_many(services: &Services, target: impl Fn(usize) -> String) {
    for number in 0..200 {
        let check = json!({ "TCP": target(number), "Interval": "1s" });
        let name = format!("other-{}", number % 20);
        register(services, json!({ "Name": name, "ID": format!("other-{number}"), "Check": check })).await.unwrap();
    }
}

fn app(target: &str) -> Value {
    json!({ "Name": "app", "Check": { "TCP": target, "Interval": "1s", "Timeout": "1s" } })
}

#[tokio::test(start_paused = true)]
async fn hung_checks_do_not_delay_another_service() {
    let host = Arc::<Host>::default();
    host.state().dropping = vec!["127.0.0.2"];
    let (services, _task) = start(&host);
    register(&services, app("127.0.0.1:80")).await.unwrap();
    register_many(&services, |_| "127.0.0.2:80".into()).await;
    assert_eq!(statuses_after(&services, 2).await[0], Passing);

    host.state().refusing = vec!["127.0.0.1"];
    assert_eq!(statuses_after(&services, 2).await[0], Critical);
}

#[tokio::test(start_paused = true)]
async fn hung_lookups_do_not_affect_the_checks_of_other_names() {
    for (target, hung_names) in [("localhost:80", ""), ("app.test:80", "other")] {
        let host = Arc::<Host>::default();
        host.state().resolved = vec!["127.0.0.1"];
        let (services, _task) = start(&host);
        register(&services, app(target)).await.unwrap();
        register_many(&services, |number| format!("other-{number}.test:80")).await;

        host.state().hung_names = Some(hung_names);
        for _ in 0..15 {
            assert_eq!(statuses_after(&services, 1).await[0], Passing, "{target}");
        }

        host.state().refusing = vec![""];
        assert_eq!(statuses_after(&services, 3).await[0], Critical, "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_passes_if_the_first_address_of_its_name_drops_packets() {
    let host = Arc::<Host>::default();
    host.state().resolved = vec!["127.0.0.2", "127.0.0.1"];
    host.state().dropping = vec!["127.0.0.2"];
    let (services, _task) = start(&host);

    register(&services, app("app.test:80")).await.unwrap();
    assert_eq!(statuses_after(&services, 2).await, [Passing]);
}
