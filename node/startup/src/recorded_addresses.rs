//! Lets a server that restarts without an advertised address reuse the address that its datacenter has recorded.

use carrack_authority::{Command, cluster::member::Addresses};
use carrack_base::{
    config::{Advertise, HostPort},
    data_directory::NodeIdentity,
    log,
};
use carrack_raft::Replica;

use super::start_error::StartError;

/// Replaces each unspecified host in the advertised addresses with the host that the datacenter has recorded for this
/// server.
pub(super) fn fill_unspecified(
    advertise: &mut Advertise,
    identity: &NodeIdentity,
    replica: &Replica,
) -> Result<(), StartError> {
    let Advertise { raft, grpc, wan } = advertise;
    if ![&*raft, &*grpc].into_iter().chain(&*wan).any(HostPort::is_unspecified) {
        return Ok(());
    }

    let recorded = recorded(identity, replica).ok_or(StartError::NoRecordedAddress)?;
    adopt("advertise.raft", raft, &recorded.raft)?;
    adopt("advertise.grpc", grpc, &recorded.grpc)?;
    match (wan, &recorded.wan) {
        (Some(wan), Some(recorded)) => adopt("advertise.wan", wan, recorded)?,
        // The WAN listener was disabled until now, so it has no recorded address.
        (Some(wan), None) if wan.is_unspecified() => wan.host.clone_from(&raft.host),
        _ => {}
    }

    log::info!(%raft, %grpc, "advertising the addresses that the cluster has recorded for this server; set \
        --advertise-address if this server's address has changed");
    Ok(())
}

/// Returns this server's recorded addresses. After a crash, the newest ones may be in the log but not yet in the state.
fn recorded(identity: &NodeIdentity, replica: &Replica) -> Option<Addresses> {
    let logged = replica.unapplied().into_iter().rev().find_map(|command| match command {
        Command::AnnounceServer { node, addresses, .. } if node == identity.node => Some(addresses),
        Command::AdmitServer(admitted) if admitted.store == identity.store => Some(admitted.addresses),
        Command::Bootstrap(bootstrap) | Command::BootstrapSecondary { bootstrap, .. }
            if bootstrap.member.node == identity.node =>
        {
            Some(bootstrap.member.addresses)
        }
        _ => None,
    });

    logged.or_else(|| replica.state().state.cluster().member(identity.node).map(|member| member.addresses.clone()))
}

fn adopt(key: &'static str, address: &mut HostPort, recorded: &str) -> Result<(), StartError> {
    if address.is_unspecified() {
        // A different port is either a NAT mapping or an outdated listener. Only the operator knows which.
        let usable = recorded.parse().ok().filter(|recorded: &HostPort| recorded.port == address.port);
        *address =
            usable.ok_or_else(|| StartError::PortMismatch { key, recorded: recorded.into(), port: address.port })?;
    }
    Ok(())
}
