//! When a proxy has to ask again about the connections that it holds open.

use std::sync::Arc;

use async_stream::try_stream;
use carrack_authority::spiffe::Name;
use carrack_proto::socket::{Change, ChangesRequest, connections_server};
use tonic::{Request, Response, Status};

use super::{caller_of, identities::Identities};
use crate::rpcs::{Answers, rpcs};

pub(super) struct Connections(Arc<Identities>);

impl Connections {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }
}

impl connections_server::Connections for Connections {
    type ChangesStream = Answers<Change>;

    rpcs! {
        Connections:
        changes(ChangesRequest) -> Answers<Change>;
    }
}

impl Connections {
    async fn changes(&self, request: Request<ChangesRequest>) -> Result<Response<Answers<Change>>, Status> {
        let caller = caller_of(&request)?;
        let service = Name::parse_service("service", &request.into_inner().service);
        let service = service.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (secret, rights) = self.0.rights(&caller).await?;
        if !rights.authorizer.service_write(&service) {
            return Err(Status::permission_denied(format!("this program ({caller}) is not the service {service}")));
        }
        let mut changes = self.0.edge.followed.decision_changes(&service, secret);
        Ok(Response::new(Box::pin(try_stream! {
            loop {
                yield Change {};
                if !changes.next().await {
                    Err(Status::unavailable("this agent follows the service no longer: ask again"))?;
                }
            }
        })))
    }
}
