//! `GET /v1/carrack/activity`: issuance and denials per minute, for the last hour. It needs no quorum.

use carrack_client::cluster::Activity;
use carrack_http::response::Reply;
use carrack_server::monitoring::denial_history::{minutes_ago, per_minute};

use crate::http::request::context::RequestContext;

pub(crate) async fn read(request: RequestContext) -> Reply<Activity> {
    let view = request.local_view()?;
    let now = request.now();
    let context = &request.api_state.context;

    let times = view.state().issuance().log().before(u64::MAX).map(|record| record.recorded_at);
    let issued = times.take_while(|time| *time > now || minutes_ago(*time, now).is_some()).map(|time| (time, 1));

    let activity = Activity {
        time: now.to_string(),
        issued: per_minute(issued, now),
        denied_connections: context.status.denied_connections.last_hour(now),
        denied_requests: context.status.denied_requests.last_hour(now),
    };
    Ok(request.json(&activity)?.with_freshness(view.freshness))
}
