//! A fault in which one process rejects the signature of every CRL. TLS prevents the network from corrupting a delta,
//! so the simulator uses this fault to make an agent fall back to complete lists.

use std::cell::RefCell;

use tokio::runtime::{Handle, Id};
use x509_parser::{prelude::FromDer, revocation_list::TbsCertList};

thread_local! {
    /// All hosts share the signature verifiers, but each simulated process has its own runtime.
    static FAULTY_RUNTIMES: RefCell<Vec<Id>> = const { RefCell::new(Vec::new()) };
}

/// Injects the fault into the calling process, until that process exits.
pub(crate) fn inject() {
    FAULTY_RUNTIMES.with_borrow_mut(|runtimes| runtimes.push(Handle::current().id()));
}

/// Returns whether the calling process must reject any signature over `message`.
pub(super) fn rejects(message: &[u8]) -> bool {
    let Ok(runtime) = Handle::try_current() else { return false };
    let is_faulty = FAULTY_RUNTIMES.with_borrow(|runtimes| runtimes.contains(&runtime.id()));
    is_faulty && TbsCertList::from_der(message).is_ok()
}
