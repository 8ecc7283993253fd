//! Measures the round-trip time to each other datacenter while a prepared query uses `NearestN`, and stores their order.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    federation::Datacenter,
    plan::nearest::{MEASUREMENT_INTERVAL, Round, RoundTrips},
    spiffe::Name,
};
use carrack_base::{grpc_client::call_with_timeout, log};
use carrack_federation::WanError;
use carrack_proto::wan::{PingRequest, calls_client::CallsClient};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt, join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit for connecting and for the ping together, so that one datacenter cannot delay the next round.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(8);
/// Older samples come from an earlier term as the leader, or from an earlier query.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(30);
/// A new query wakes the task, so this only bounds the wait.
const IDLE_INTERVAL: Duration = Duration::from_secs(3_600);

/// This server's measurements, which exist only while it is the leader.
#[derive(Default)]
pub struct DatacenterDistances(Mutex<Option<Measurements>>);

struct Measurements {
    round_trips: RoundTrips,
    first_round_at: Instant,
    last_round_at: Instant,
}

impl Measurements {
    fn is_current(&self) -> bool {
        self.last_round_at.elapsed() < SAMPLE_AGE_MAX
    }
}

impl DatacenterDistances {
    /// Returns the round-trip time in microseconds to each datacenter that responds.
    pub(crate) fn microseconds(&self) -> BTreeMap<String, u64> {
        let measurements = self.0.lock();
        let current = measurements.iter().filter(|measurements| measurements.is_current());

        let medians = current.flat_map(|measurements| measurements.round_trips.medians());
        medians.map(|(name, time)| (name.to_string(), time.as_micros().try_into().unwrap_or(u64::MAX))).collect()
    }

    fn time_until_next_round(&self) -> Duration {
        let elapsed = self.0.lock().as_ref().map(|measurements| measurements.last_round_at.elapsed());
        elapsed.map_or(Duration::ZERO, |elapsed| MEASUREMENT_INTERVAL.saturating_sub(elapsed))
    }

    /// Adds a round that started at `started_at`, and returns the order to store.
    fn update(&self, stored: &[Name], round: &Round, started_at: Instant) -> Vec<Name> {
        let mut slot = self.0.lock();
        slot.take_if(|measurements| !measurements.is_current());

        let measurements = slot.get_or_insert_with(|| Measurements {
            round_trips: RoundTrips::default(),
            first_round_at: started_at,
            last_round_at: started_at,
        });
        measurements.last_round_at = started_at;
        measurements.round_trips.update(stored, round, started_at - measurements.first_round_at)
    }
}

pub struct NearestDatacentersTask(pub Arc<ServerContext>);

impl Task for NearestDatacentersTask {
    fn name(&self) -> &'static str {
        "order the datacenters by their round-trip times"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Queries]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let catalog = observed.state.catalog();
            if catalog.queries().all(|query| query.definition.nearest == 0) {
                return Ok(Step::Idle(IDLE_INTERVAL));
            }

            let distances = &self.0.federation.distances;
            if !distances.time_until_next_round().is_zero() {
                return Ok(Step::Idle(distances.time_until_next_round()));
            }

            let started_at = Instant::now();
            let measurements = observed.state.federation().datacenters().map(|datacenter| async {
                let time = timeout(MEASUREMENT_TIMEOUT, self.measure(datacenter)).await;
                (datacenter.name.clone(), time.unwrap_or_default())
            });
            let round = Round::from_iter(join_all(measurements).await);

            let order = distances.update(catalog.datacenter_order(), &round, started_at);
            if order != catalog.datacenter_order() {
                let nearest_first = Vec::from_iter(order.iter().map(Name::as_str)).join(", ");
                propose(&self.0.replica, Command::OrderDatacenters(order)).await?;
                log::info!(nearest_first, "the order of the nearest datacenters has changed");
            }
            Ok(Step::Idle(distances.time_until_next_round()))
        }
        .boxed()
    }
}

impl NearestDatacentersTask {
    /// An unreachable datacenter is a result, and not a failure of this task.
    async fn measure(&self, datacenter: &Datacenter) -> Option<Duration> {
        let result = self.ping(datacenter).await;
        result.inspect_err(|error| log::debug!(%error, "cannot measure the round-trip time to a datacenter")).ok()
    }

    async fn ping(&self, datacenter: &Datacenter) -> Result<Duration, WanError> {
        let channels = &self.0.federation.wan;
        let connection = channels.connect_any(datacenter).await?;
        let mut client = CallsClient::new(connection.channel.clone());

        let sent_at = Instant::now();
        match call_with_timeout(PING_TIMEOUT, PingRequest {}, |request| client.ping(request)).await {
            Ok(_) => Ok(sent_at.elapsed()),
            Err(status) => Err(channels.handle_failure(&connection, &status)),
        }
    }
}
