//! Addresses of a primary behind NAT. The primary advertises internal addresses, so a secondary records the external
//! ones in its own state.

use carrack_authority::federation::WAN_ADDRESSES_MAX;
use carrack_base::config::HostPort;

/// Concatenates address lists in order and removes duplicates. Keeps at most as many addresses as the state machine
/// accepts.
pub(crate) fn merge<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut merged = Vec::new();
    for address in addresses {
        if merged.len() < WAN_ADDRESSES_MAX && !merged.contains(address) {
            merged.push(address.clone());
        }
    }
    merged
}

/// Combines each host of `hosts` with each port of `ports`. Both lists hold `host:port`.
pub(crate) fn with_hosts_of(hosts: &[String], ports: &[String]) -> Vec<String> {
    let parse = |list: &[String]| list.iter().filter_map(|address| address.parse().ok()).collect::<Vec<HostPort>>();
    let hosts = parse(hosts);

    let mut combined = Vec::new();
    for HostPort { port, .. } in parse(ports) {
        combined.extend(hosts.iter().map(|address| HostPort { host: address.host.clone(), port }.to_string()));
    }
    merge(&combined)
}

/// Keeps the external (NAT) addresses of the primary datacenter when its address list is updated. If the primary was
/// `reached` at an address that it does not advertise, adds that address and the previously `recorded` ones to
/// `advertised`. Otherwise leaves `advertised` unchanged.
pub(super) fn keep_external_addresses(advertised: &mut Vec<String>, reached: &String, recorded: &[String]) {
    if !advertised.contains(reached) {
        // Reserve half of the list for the advertised addresses, which are needed if the primary moves.
        let external =
            merge(std::iter::once(reached).chain(recorded.iter().filter(|address| !advertised.contains(address))));
        let external_max = WAN_ADDRESSES_MAX.saturating_sub(advertised.len()).max(WAN_ADDRESSES_MAX / 2);
        *advertised = merge(external.iter().take(external_max).chain(&*advertised));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(addresses: &[&str]) -> Vec<String> {
        addresses.iter().map(|address| (*address).to_owned()).collect()
    }

    #[test]
    fn external_addresses_are_kept_only_while_the_primary_is_reached_through_one() {
        let recorded = list(&["nat:1", "nat:2", "inside:1"]);
        let mut advertised = list(&["inside:1", "inside:2"]);

        keep_external_addresses(&mut advertised, &"inside:1".into(), &recorded);
        assert_eq!(advertised, ["inside:1", "inside:2"]);

        keep_external_addresses(&mut advertised, &"nat:2".into(), &recorded);
        assert_eq!(advertised, ["nat:2", "nat:1", "inside:1", "inside:2"]);
    }

    #[test]
    fn an_external_host_gets_each_advertised_port_once() {
        let ports = list(&["a:8302", "b:8302", "c:9302"]);
        assert_eq!(with_hosts_of(&list(&["[::1]:8503"]), &ports), ["[::1]:8302", "[::1]:9302"]);
    }
}
