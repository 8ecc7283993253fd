//! Hooks that observe the plaintext that this server sends to other servers over TLS. Production sets none. The
//! simulator uses them to check that no private key is sent.

use std::sync::Arc;

use crate::telemetry::labels::Port;

/// A callback that receives the plaintext sent on one connection, in order.
pub type Tap = Box<dyn FnMut(&[u8]) + Send>;

/// A factory that creates a plaintext observer for each incoming or outgoing connection on a port.
pub type TapFactory = Arc<dyn Fn(Port) -> Tap + Send + Sync>;
