//! Identifies this host to the servers. Hosts from one image can share their name, but not their hardware address.

use std::sync::LazyLock;

use carrack_authority::id::Serial;
use carrack_base::{crl_subscriptions::escape_name, input_file::read_bytes};
use carrack_client::ca::ClientHost;
use network_interface::{NetworkInterface, NetworkInterfaceConfig};
use sha2::{Digest as _, Sha256};

/// systemd writes 33 bytes.
const MACHINE_ID_BYTES_MAX: usize = 1024;

/// The ID is read once, because the servers must see the same one in every request of a process.
static MACHINE_ID: LazyLock<String> = LazyLock::new(|| {
    // A recreated pod has a new hardware address, but Kubernetes never runs two pods of one name.
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        return host_id(b"kubernetes");
    }

    // Containers and macOS have no such file, and are identified by the address alone.
    let mut facts = read_bytes("/etc/machine-id".as_ref(), MACHINE_ID_BYTES_MAX).unwrap_or_default();
    facts.extend(hardware_address().unwrap_or_default().into_bytes());
    host_id(&facts)
});

/// Describes this host. A slot that the user has chosen identifies the program instead of the machine.
pub(super) fn describe_host(chosen_slot: Option<&str>, previous_leaf: Option<Serial>) -> ClientHost {
    ClientHost {
        id: chosen_slot.map_or_else(|| MACHINE_ID.clone(), |slot| host_id(slot.as_bytes())),
        previous_serial_number: previous_leaf.map(|serial| serial.to_string()),
    }
}

pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Prefixes the escaped name of a program with the host's name.
pub(super) fn name_with_host(name: &str) -> String {
    format!("{}/{name}", escape_name(&host_name()))
}

/// Hashes the facts, because a machine ID is confidential.
fn host_id(facts: &[u8]) -> String {
    let digest = Sha256::new_with_prefix("carrack host ID").chain_update(facts).finalize();
    format!("{digest:x}")[..ClientHost::ID_DIGITS].to_owned()
}

/// Returns the MAC address of the first interface with an IP address. Bridges and tunnels are created after that one.
fn hardware_address() -> Option<String> {
    let interfaces = match NetworkInterface::show() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            tracing::warn!(%error, "cannot list the network interfaces; if hosts share a name, give each its own --slot");
            return None;
        }
    };

    let configured = interfaces.into_iter().filter(|interface| !interface.internal && !interface.addr.is_empty());
    configured.min_by_key(|interface| (interface.index, interface.name.clone()))?.mac_addr
}
