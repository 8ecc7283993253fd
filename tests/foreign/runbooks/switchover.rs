//! Follows `docs/runbooks/switchover.md` from `dc1` to `dc2` and back, while `dc3` stays a secondary.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use carrack_tests::wait;
use serde_json::json;

use super::{
    deployment::{Datacenter, start_handshakes, verify_and_stop},
    machine::isolated,
    runbook::Runbook,
};

const WRITE_PAUSE: Duration = Duration::from_millis(250);

#[test]
#[ignore = "run by .ci/full runbooks"]
fn the_primary_moves_and_returns_without_a_failed_handshake() {
    isolated(|| {
        let dc1 = Datacenter::form_primary(3);
        let dc2 = Datacenter::form_secondary(2, 3, &dc1);
        let dc3 = Datacenter::form_secondary(3, 1, &dc1);
        let mesh = start_handshakes(&[&dc1, &dc2, &dc3]);
        dc1.first().run("carrack ca schedule 2160h");

        switch_over(Runbook::open("switchover"), &dc1, &dc2, &dc3);

        // The failback then moves a root key that `dc1` has never had.
        dc2.first().run("carrack ca rotate --watch");
        switch_over(Runbook::open("switchover").with_replacement("dc2", "dc1"), &dc2, &dc1, &dc3);

        dc1.first().run("carrack ca rotate --watch");
        verify_and_stop(&[&dc1, &dc2, &dc3], &mesh);
    });
}

fn switch_over(mut runbook: Runbook, old: &Datacenter, new: &Datacenter, other: &Datacenter) {
    let root = old.active_root();
    let writers = [old, other].map(|datacenter| IntentionWriter::start(datacenter, &new.name));

    // The first server has its own datacenter's recovery key, which must not be overwritten.
    let server = &new.servers[1];
    old.first().copy_to(server, "recovery.key");

    runbook.step(1, server);
    assert_eq!(server.query("federation show")["Primary"], old.name);
    runbook.step(2, server);
    runbook.step(3, server);

    let acknowledged: Vec<_> = writers.into_iter().flat_map(IntentionWriter::stop).collect();
    for datacenter in [old, new, other] {
        runbook.final_check(datacenter.first());
        assert_eq!(datacenter.first().query("federation show")["Primary"], new.name);
        assert_eq!(datacenter.active_root(), root);
        wait_for_intentions(datacenter, &acknowledged);
    }

    server.run("carrack ca config | grep 'RotationPeriod *2160h'");
}

fn wait_for_intentions(datacenter: &Datacenter, destinations: &[String]) {
    wait::until("every acknowledged intention", || {
        let intentions = datacenter.first().query("intention list").to_string();
        let lost: Vec<_> = destinations.iter().filter(|name| !intentions.contains(&format!("\"{name}\""))).collect();
        wait::holds(lost.is_empty(), || format!("{} lacks {lost:?}", datacenter.name))
    });
}

/// Keeps writing global data through an agent. A write may fail during a switchover, but must not get lost.
struct IntentionWriter {
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<Vec<String>>,
}

impl IntentionWriter {
    /// Returns after the first acknowledged write. `label` makes the intentions unique.
    fn start(datacenter: &Datacenter, label: &str) -> Self {
        let client = datacenter.agent_client();
        let prefix = format!("{label}-{}", datacenter.name);
        let write = move |number: usize| {
            let destination = format!("{prefix}-{number}");
            let path = format!("/v1/connect/intentions/exact?source=web&destination={destination}");
            let response = client.send("PUT", &path, Some(&json!({ "Action": "allow" })))?;
            wait::holds(response.status == 200, || response.body).map(|()| destination)
        };
        let mut acknowledged = vec![wait::until("the first write", || write(0))];

        let is_stopping = Arc::new(AtomicBool::new(false));
        let should_stop = is_stopping.clone();
        let thread = thread::spawn(move || {
            while !should_stop.load(Ordering::Relaxed) {
                acknowledged.extend(write(acknowledged.len()));
                thread::sleep(WRITE_PAUSE);
            }

            acknowledged.push(wait::until("writes to resume", || write(acknowledged.len())));
            acknowledged
        });

        Self { is_stopping, thread }
    }

    /// Waits for one more acknowledged write, and returns the destinations of all acknowledged intentions.
    fn stop(self) -> Vec<String> {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer has panicked")
    }
}
