//! Takes instances out of service on a disk that has failed.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_read_only_disk_does_not_prevent_withdrawals_and_they_are_saved_later() {
    let host = Arc::default();
    let (services, _task) = start(&host);
    let expiring = json!({ "Name": "c", "Check": { "TTL": "1h", "DeregisterCriticalServiceAfter": "1m" } });
    for body in [json!({ "Name": "a" }), json!({ "Name": "b" }), expiring] {
        register(&services, body).await.unwrap();
    }

    host.state().is_read_only = true;
    assert_eq!(services.set_maintenance(&registrant(), "a", Some("")).await.unwrap(), Durability::Unsaved);
    assert_eq!(services.deregister(&registrant(), "b").await.unwrap(), Durability::Unsaved);
    services.set_maintenance(&registrant(), "a", None).await.unwrap_err();
    assert_eq!(statuses_after(&services, 61).await, [Critical]);
    assert_eq!(statuses(&restore(&host)), [Passing, Passing, Critical]);

    host.state().is_read_only = false;
    sleep(saving::WRITE_RETRY_DELAY).await;
    assert_eq!(statuses(&restore(&host)), [Critical]);
}

#[tokio::test(start_paused = true)]
async fn a_hung_write_does_not_prevent_a_withdrawal() {
    let host = Arc::default();
    let (services, _task) = start(&host);
    register(&services, web(Value::Null)).await.unwrap();

    let hung_writer = services.writer.acquire_for_agent().await;
    assert_eq!(services.deregister(&registrant(), "web").await.unwrap(), Durability::Unsaved);
    assert_eq!(statuses(&services), []);

    drop(hung_writer);
    sleep(saving::WRITE_RETRY_DELAY).await;
    assert_eq!(statuses(&restore(&host)), []);
}
