//! Warns about the advertised host names that a server's certificate cannot contain.

use std::collections::BTreeSet;

use carrack_authority::x509::dns_name::DnsName;

use super::Advertise;
use crate::address::Address;

/// Such a name is not an error, because servers and agents identify a server by its URI SAN.
pub(super) fn warnings(Advertise { raft, grpc, wan }: &Advertise) -> Vec<String> {
    let hosts = [raft, grpc].into_iter().chain(wan).map(|address| address.host.to_ascii_lowercase());
    let names: BTreeSet<_> = hosts.filter(|host| Address::from_host(host).ip().is_none()).collect();

    // A name that is not a valid host name at all already has a warning.
    let valid_hosts = names.iter().filter(|name| Address::from_host(name).warning().is_none());
    let errors = valid_hosts.filter_map(|name| name.parse::<DnsName>().err());
    errors
        .map(|error| {
            format!(
                "this server's certificate omits an advertised name, so HTTPS clients cannot verify it under that \
                 name: {error}. Advertise another name, or add one for those clients to https.names"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::config::{Layers, Purpose, load};

    #[test]
    fn a_name_that_no_certificate_can_contain_causes_one_warning() {
        let directory = tempfile::tempdir().unwrap();

        for (host, count) in [("ca_1.test", 1), ("ca-1.test.", 1), ("CA-1.test", 0), ("192.0.2.1", 0), ("fd00::1", 0)] {
            let flags = [
                ("advertise.address", host.into()),
                ("node_name", "a".into()),
                ("data_dir", directory.path().display().to_string()),
            ];
            let layers = Layers { flags: flags.into_iter().collect(), ..Layers::default() };

            let warnings = load(&layers, Purpose::Start).unwrap().warnings.concat();
            assert_eq!(warnings.matches("omits an advertised name").count(), count, "{host}: {warnings}");
        }
    }
}
