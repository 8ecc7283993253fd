//! The client of gRPC's standard health service, for health checks and probes.

use std::io;

use carrack_ports::BoxedStream;
use carrack_proto::grpc_health::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use parking_lot::Mutex;
use tonic::{Code, transport::Uri};

use crate::grpc_client::{connect, failure_reason};

/// The response has one enum field.
const RESPONSE_BYTES_MAX: usize = 4 * 1024;

/// The reason why a gRPC server does not count as healthy.
#[derive(Debug, thiserror::Error)]
pub enum GrpcProbeError {
    #[error("the host is not valid in a URL")]
    Origin,
    #[error("cannot start HTTP/2")]
    Connect(#[from] tonic::transport::Error),
    #[error("the server does not implement the service grpc.health.v1.Health")]
    NoHealthService,
    #[error("the health request failed: {0}")]
    Request(String),
    #[error("the status is {}", .0.as_str_name())]
    NotServing(ServingStatus),
}

/// Checks that `service` is serving, or the whole server if it is empty. The caller sets the timeout.
///
/// `origin` is `http://HOST:PORT`, or `https://` on a TLS stream. Kestrel refuses a request with the wrong scheme.
pub async fn check(stream: BoxedStream, origin: &str, service: &str) -> Result<(), GrpcProbeError> {
    let origin = Uri::try_from(origin).map_err(|_| GrpcProbeError::Origin)?;
    let stream = Mutex::new(Some(stream));
    let dial =
        move || std::future::ready(stream.lock().take().ok_or_else(|| io::Error::other("the connection has closed")));

    let channel = connect(|endpoint| endpoint.origin(origin), dial).await?;
    let mut client = HealthClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let response = client.check(HealthCheckRequest { service: service.into() }).await;
    let response = response.map_err(|status| match status.code() {
        Code::Unimplemented => GrpcProbeError::NoHealthService,
        code => GrpcProbeError::Request(format!("{code}: {}", failure_reason(&status))),
    })?;

    match response.get_ref().status() {
        ServingStatus::Serving => Ok(()),
        status => Err(GrpcProbeError::NotServing(status)),
    }
}
