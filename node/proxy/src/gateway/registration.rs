//! `--register`: keeps the gateway in the catalog as `mesh-gateway`.

use std::net::{IpAddr, SocketAddr};

use carrack_authority::catalog::{CheckKind, CheckStatus, GATEWAY_SERVICE};
use carrack_proto::catalog::Registration;

use crate::{InvalidRegistration, registration::registered_address};

/// The validated address under which a gateway registers.
#[derive(Clone, Copy, Debug)]
pub struct GatewayRegistration {
    /// `None` means the agent's advertised address.
    address: Option<IpAddr>,
    pub(super) listen: SocketAddr,
}

impl GatewayRegistration {
    /// `address` overrides the IP address of `listen`.
    pub fn new(listen: SocketAddr, address: Option<IpAddr>) -> Result<Self, InvalidRegistration> {
        if listen.port() == 0 {
            return Err(InvalidRegistration::NoGatewayPort);
        }
        Ok(Self { address: registered_address(listen, address)?, listen })
    }

    /// A gateway has no application to check, so it passes for as long as its stream to the agent is open.
    pub(super) fn to_wire(self) -> Registration {
        let mut registration = Registration {
            service: GATEWAY_SERVICE.into(),
            is_gateway: true,
            address: self.address.map(|address| address.to_string()),
            port: self.listen.port().into(),
            output: "the gateway is listening".into(),
            ..Registration::default()
        };

        registration.set_check(CheckKind::Tcp.into());
        registration.set_status(CheckStatus::Passing.into());
        registration
    }
}
