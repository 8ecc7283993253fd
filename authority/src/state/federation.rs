//! Applies federation commands. The primary records the other datacenters, the tokens that they join with and the
//! issuers signed for them. A secondary records its primary at bootstrap.

use std::{sync::Arc, time::Duration};

use uuid::Uuid;

use super::{ApplyContext, State, check};
use crate::{
    acl::Token,
    federation::{
        AdmitDatacenter, DATACENTERS_MAX, Datacenter, DatacenterInfo, FEDERATION_TOKEN_TTL_MAX, FEDERATION_TOKENS_MAX,
        FederationToken, KnownServers, NEW_SERVERS_PER_REPORT_MAX, REMOTE_ISSUERS_MAX, REMOTE_ISSUERS_PER_SERVER_MAX,
        RemoteIssuer, ReplicationProgress, SERVER_ROOTS_BYTES_MAX, Table, WAN_ADDRESSES_MAX, table_keys,
    },
    id::{Digest, KeyId, NodeId, Revision},
    key::{CERTIFICATE_BYTES_MAX, Der},
    levels::{PERMISSIONS, TAKEOVER, readers::Reader},
    member::ADDRESS_BYTES_MAX,
    outcome::{Outcome, Rejection, WatchKey},
    partners::BundleHost,
    redacted::Redacted,
    root::ROOTS_MAX,
    spiffe::Name,
    time::Timestamp,
};

impl State {
    /// Returns the other datacenters, ordered by name.
    pub fn datacenters(&self) -> impl Iterator<Item = &Arc<Datacenter>> {
        self.datacenters.values()
    }

    /// Returns another datacenter by name.
    pub fn datacenter(&self, name: &Name) -> Option<&Arc<Datacenter>> {
        self.datacenters.get(name)
    }

    /// Returns the record that describes this datacenter to the others, or `None` before bootstrap.
    pub fn own_datacenter(&self) -> Option<Datacenter> {
        let cluster = self.cluster()?;
        let wan = self.members().filter_map(|member| member.addresses.wan.clone());
        let mut own = Datacenter {
            name: cluster.datacenter.clone(),
            cluster: cluster.id,
            server_roots: self.server_trust_anchors(),
            wan_addresses: wan.collect(),
            is_primary: self.primary().is_none(),
            joined_at: self.members().map(|member| member.admitted_at).min().unwrap_or_default(),
            created: Revision::default(),
            modified: Revision::default(),
        };
        own.wan_addresses.sort();
        Some(own)
    }

    /// Returns this datacenter's server list in the form that is reported to other datacenters.
    pub fn own_servers(&self) -> KnownServers {
        KnownServers { present: self.members.keys().copied().collect(), next: NodeId(self.next_node) }
    }

    /// Returns another datacenter's server list, or `None` if it has not reported one.
    pub fn servers_of(&self, datacenter: &Name) -> Option<&KnownServers> {
        self.servers_of.get(datacenter)
    }

    /// Returns whether another datacenter has reported this server as a member. The primary signs no issuer for an
    /// unknown or removed server.
    pub fn has_reported_server(&self, datacenter: &Name, node: NodeId) -> bool {
        self.servers_of(datacenter).is_some_and(|servers| servers.present.contains(&node))
    }

    /// Returns the name of the primary datacenter, or `None` if this datacenter is the primary.
    pub const fn primary(&self) -> Option<&Name> {
        self.primary.as_ref()
    }

    /// Returns the federation token whose secret has this digest.
    pub fn federation_token(&self, secret: &Digest) -> Option<&FederationToken> {
        self.federation_tokens.get(secret)
    }

    /// Returns the unexpired issuers that were signed for other datacenters, ordered by ID.
    pub fn remote_issuers(&self) -> impl Iterator<Item = &Arc<RemoteIssuer>> {
        self.remote_issuers.values()
    }

    pub fn remote_issuer(&self, id: &KeyId) -> Option<&Arc<RemoteIssuer>> {
        self.remote_issuers.get(id)
    }

    /// Returns a secondary's replication progress for one of the primary's tables.
    pub fn replication_progress(&self, table: Table) -> ReplicationProgress {
        self.followed.get(&table).copied().unwrap_or_default()
    }

    /// Returns whether a secondary must reject a global token because its token table was last in sync with the primary
    /// more than `staleness_max` ago. With `None`, tokens never become stale.
    pub fn is_stale(&self, token: &Token, now: Timestamp, staleness_max: Option<Duration>) -> bool {
        let is_followed = self.primary().is_some() && !token.is_local;
        is_followed
            && staleness_max.is_some_and(|most| now.since(self.replication_progress(Table::Tokens).heard_at) > most)
    }

    /// Returns whether a secondary cannot tell if the primary has halted issuance everywhere, because its CA table was
    /// last in sync more than `staleness_max` ago, or never. With `None`, the secondary keeps issuing indefinitely.
    pub fn is_halt_unknown(&self, now: Timestamp, staleness_max: Option<Duration>) -> bool {
        let is_followed = self.primary().is_some();
        is_followed && staleness_max.is_some_and(|most| now.since(self.replication_progress(Table::Ca).heard_at) > most)
    }

    /// Returns the revision of the last change to a table that is replicated to other datacenters.
    pub fn table_revision(&self, table: Table) -> Revision {
        match table {
            Table::Policies => self.histories.policies.last(),
            Table::Tokens => self.histories.tokens.last(),
            Table::Intentions => self.histories.intentions.last(),
            Table::Revocations => self.histories.revocations.last(),
            Table::Ca | Table::Datacenters | Table::RevokedIssuers => self.last_change_of_any(table_keys(table)),
        }
    }

    /// Rejects a write to global data if this datacenter is a secondary.
    pub fn require_primary(&self, what: &str) -> Result<(), Rejection> {
        match self.primary() {
            Some(primary) => Err(Rejection::InSecondary { what: what.into(), primary: primary.clone() }),
            None => Ok(()),
        }
    }

    pub(super) fn add_primary(&mut self, change: &mut ApplyContext, primary: &Datacenter) {
        let (created, modified, joined_at) = (change.revision(), change.revision(), change.now);
        let primary = Datacenter { created, modified, joined_at, ..primary.clone() };
        self.datacenters.insert(primary.name.clone(), Arc::new(primary));
        change.touch(WatchKey::Datacenters);
    }

    pub(super) fn create_federation_token(
        &mut self,
        change: &mut ApplyContext,
        token: &FederationToken,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("a federation token")?;
        if let Some(found) = self.federation_tokens.get(&token.secret) {
            let is_duplicate = found.datacenter == token.datacenter && found.expires_at == token.expires_at;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: "a federation token with this secret".into() })
            };
        }
        let unused = self.federation_tokens.values().filter(|token| token.consumed.is_none()).count();
        check::has_capacity("unused federation tokens", unused, FEDERATION_TOKENS_MAX)?;
        if token.expires_at <= change.now || token.expires_at > change.now.plus(FEDERATION_TOKEN_TTL_MAX) {
            let days = FEDERATION_TOKEN_TTL_MAX.as_secs() / 86_400;
            let reason = format!("the token must expire in the future, at most {days} days after {}", change.now);
            return Err(check::invalid(format!("the federation token's expiration time {}", token.expires_at), reason));
        }
        if !self.awaits_handback(&token.datacenter) {
            self.check_free_name(&token.datacenter)?;
        }
        self.evict_used_federation_token();
        let mut token = token.clone();
        (token.consumed, token.created) = (None, change.revision());
        self.federation_tokens.insert(token.secret, token);
        change.touch(WatchKey::FederationTokens);
        Ok(Outcome::Done)
    }

    /// Evicts the used token that expires first if the table is full, at twice the limit for unused tokens. Used tokens
    /// are kept so that a datacenter can retry its join after a lost response.
    fn evict_used_federation_token(&mut self) {
        if self.federation_tokens.len() < 2 * FEDERATION_TOKENS_MAX {
            return;
        }
        let used = self.federation_tokens.values().filter(|token| token.consumed.is_some());
        if let Some(first) = used.min_by_key(|token| (token.expires_at, token.secret)).map(|token| token.secret) {
            self.federation_tokens.remove(&first);
        }
    }

    fn check_free_name(&self, name: &Name) -> Result<(), Rejection> {
        let is_own = self.cluster().is_some_and(|cluster| cluster.datacenter == *name);
        if is_own || self.datacenters.contains_key(name) {
            return Err(Rejection::AlreadyExists { what: format!("a datacenter named `{name}`") });
        }
        Ok(())
    }

    fn redeem_federation_token(
        &mut self,
        change: &mut ApplyContext,
        admit: &AdmitDatacenter,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("a datacenter")?;
        let refused = |reason: String| Rejection::FederationTokenRefused { reason };
        let facts = &admit.facts;
        let token = self.federation_tokens.get(&admit.secret).filter(|token| token.expires_at >= change.now);
        let token = token.ok_or_else(|| refused("the token is unknown or has expired".into()))?;
        if token.datacenter != facts.name {
            let (wanted, found) = (&token.datacenter, &facts.name);
            return Err(refused(format!("the token was created for datacenter `{wanted}`, not for `{found}`")));
        }
        match token.consumed {
            Some(cluster) if cluster == facts.cluster && !self.supports(PERMISSIONS) => {
                return self.announce_datacenter(change, facts);
            }
            Some(cluster) if cluster == facts.cluster => return self.readmit_datacenter(facts),
            // Do not reveal which cluster used the token to a caller that may only have obtained a copy of it.
            Some(_) => return Err(refused("the token was already used by another cluster".into())),
            None => {}
        }
        check_facts(facts)?;
        check::has_capacity("datacenters", self.datacenters.len(), DATACENTERS_MAX)?;
        self.check_free_name(&facts.name)?;
        self.check_free_cluster(&facts.cluster)?;
        let mut token = token.clone();
        token.consumed = Some(facts.cluster);
        self.federation_tokens.insert(admit.secret, token);
        let datacenter = Datacenter {
            name: facts.name.clone(),
            cluster: facts.cluster,
            server_roots: facts.server_roots.clone(),
            wan_addresses: facts.wan_addresses.clone(),
            is_primary: false,
            joined_at: change.now,
            created: change.revision(),
            modified: change.revision(),
        };
        self.datacenters.insert(facts.name.clone(), Arc::new(datacenter));
        change.touch(WatchKey::Datacenters);
        change.touch(WatchKey::FederationTokens);
        Ok(Outcome::Done)
    }

    /// Handles a datacenter that retries its join after a lost response. The datacenter is identified by its server CA
    /// roots, just as servers and agents are identified by their keys. A caller that presents other roots only has a
    /// copy of the token.
    fn readmit_datacenter(&self, facts: &DatacenterInfo) -> Result<Outcome, Rejection> {
        let found = self.datacenters.get(&facts.name).filter(|found| found.cluster == facts.cluster);
        if found.is_some_and(|found| found.server_roots == facts.server_roots) {
            return Ok(Outcome::Done);
        }
        let reason = "it was already used by servers with different keys".into();
        Err(Rejection::FederationTokenRefused { reason })
    }

    fn check_free_cluster(&self, cluster: &Uuid) -> Result<(), Rejection> {
        let is_own = self.cluster().is_some_and(|own| own.id == *cluster);
        if is_own || self.datacenters.values().any(|other| other.cluster == *cluster) {
            return Err(Rejection::AlreadyExists { what: format!("a datacenter with cluster ID {cluster}") });
        }
        Ok(())
    }

    pub(super) fn announce_datacenter(
        &mut self,
        change: &mut ApplyContext,
        facts: &DatacenterInfo,
    ) -> Result<Outcome, Rejection> {
        let found = self.announcing_datacenter(&facts.name, &facts.cluster)?;
        check_facts(facts)?;
        if found.server_roots == facts.server_roots && found.wan_addresses == facts.wan_addresses {
            return Ok(Outcome::Done);
        }
        let mut datacenter = Datacenter::clone(&found);
        datacenter.server_roots = facts.server_roots.clone();
        datacenter.wan_addresses = facts.wan_addresses.clone();
        datacenter.modified = change.revision();
        self.datacenters.insert(facts.name.clone(), Arc::new(datacenter));
        change.touch(WatchKey::Datacenters);
        Ok(Outcome::Done)
    }

    /// Returns the record of a datacenter that sends a report about itself. Fails unless its name and cluster ID match
    /// the record.
    pub(super) fn announcing_datacenter(&self, name: &Name, cluster: &Uuid) -> Result<Arc<Datacenter>, Rejection> {
        self.require_primary("a datacenter")?;
        let found = self.datacenters.get(name).cloned();
        let found =
            found.ok_or_else(|| check::not_found(format!("the datacenter `{}`", Redacted::new(name.as_str()))))?;
        if found.cluster == *cluster {
            return Ok(found);
        }
        let what = format!("the datacenter `{name}` with cluster ID {cluster}");
        Err(check::invalid(what, "the datacenter name is registered with a different cluster ID"))
    }

    /// Merges a datacenter's report into its server list. Returns the list if it has changed.
    fn record_servers_of(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        cluster: &Uuid,
        servers: &KnownServers,
    ) -> Result<Option<KnownServers>, Rejection> {
        self.announcing_datacenter(name, cluster)?;
        check_servers(name, servers)?;
        let found = self.servers_of.get(name);
        let is_recovered = self.supports(TAKEOVER) && found.is_some_and(|it| servers.is_recovery_of(it, change.now));
        if let Some(found) =
            found.filter(|found| servers.next.0 > found.next.0.saturating_add(NEW_SERVERS_PER_REPORT_MAX))
            && !is_recovered
        {
            let (known, told) = (found.next, servers.next);
            let reason = format!(
                "the next server ID to assign, {told}, is too far above the previously reported {known}; at most \
                 {NEW_SERVERS_PER_REPORT_MAX} servers can join between two reports"
            );
            return Err(check::invalid(format!("the server list reported by datacenter `{name}`"), reason));
        }
        let servers = found.map_or_else(|| servers.clone(), |found| found.merged_with(servers));
        if found == Some(&servers) {
            return Ok(None);
        }

        self.servers_of.insert(name.clone(), servers.clone());
        change.touch(WatchKey::Datacenters);
        Ok(Some(servers))
    }

    pub(super) fn remove_datacenter(&mut self, change: &mut ApplyContext, name: &Name) -> Result<Outcome, Rejection> {
        self.require_primary("the list of datacenters")?;
        self.servers_of.remove(name);
        self.awaited_handbacks.remove(name);
        if self.superseded_by.take_if(|promoted| promoted == name).is_some() {
            change.touch(WatchKey::Cluster);
        }
        self.proxy_reports.remove(name);
        if self.standings.remove(name).is_some() {
            change.touch(WatchKey::Rotation);
        }
        match self.datacenters.remove(name) {
            Some(gone) => {
                self.readers.remove(&Reader::Datacenter(name.clone(), gone.cluster));
                self.remove_refresh_hint(&BundleHost::Datacenter(name.clone(), gone.cluster));
                self.remove_jwt_publisher(change, name);
                change.touch(WatchKey::Datacenters);
            }
            None => return Err(check::not_found(format!("the datacenter `{}`", Redacted::new(name.as_str())))),
        }
        Ok(Outcome::Done)
    }

    /// Removes the records of other datacenters' issuers under a root that is leaving the trust bundle.
    pub(super) fn remove_remote_issuers_under(&mut self, change: &mut ApplyContext, root: &KeyId) {
        let gone: Vec<KeyId> = self.remote_issuers.values().filter(|it| it.root == *root).map(|it| it.id).collect();
        if !gone.is_empty() {
            change.touch(WatchKey::RemoteIssuers);
        }
        gone.iter().for_each(|id| drop(self.remote_issuers.remove(id)));
    }

    pub(super) fn record_remote_issuer(
        &mut self,
        change: &mut ApplyContext,
        issuer: &RemoteIssuer,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("an issuer for another datacenter")?;
        if let Some(found) = self.remote_issuers.get(&issuer.id) {
            let is_duplicate = found.certificate == issuer.certificate && found.datacenter == issuer.datacenter;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: format!("an issuer with the key {}", issuer.id) })
            };
        }
        if self.is_halted() {
            return Err(Rejection::Halted);
        }
        if self.datacenter(&issuer.datacenter).is_none() {
            return Err(check::not_found(format!("the datacenter `{}`", issuer.datacenter)));
        }
        self.check_may_have_issuer(&issuer.datacenter, issuer.node)?;
        if !self.has_reported_server(&issuer.datacenter, issuer.node) {
            let (node, datacenter) = (issuer.node, &issuer.datacenter);
            return Err(check::not_found(format!(
                "server {node} in the server list reported by datacenter `{datacenter}`"
            )));
        }
        if self.issuers.contains_key(&issuer.id) || self.issuer_requests.values().any(|other| other.key == issuer.id) {
            return Err(Rejection::AlreadyExists { what: format!("an issuer with the key {}", issuer.id) });
        }
        let of_datacenter = self.remote_issuers.values().filter(|other| other.datacenter == issuer.datacenter);
        let (all, own) =
            of_datacenter.fold((0, 0), |(all, own), other| (all + 1, own + usize::from(other.node == issuer.node)));
        check::has_capacity("unexpired issuers of one datacenter", all, REMOTE_ISSUERS_MAX)?;
        check::has_capacity(
            "unexpired issuers of one server in another datacenter",
            own,
            REMOTE_ISSUERS_PER_SERVER_MAX,
        )?;
        check::der("the issuer's certificate", &issuer.certificate, CERTIFICATE_BYTES_MAX)?;
        let root = self.signing_root(&issuer.root)?;
        self.check_issuer_dates(change, &root, issuer.not_before, issuer.not_after)?;
        let issuer = RemoteIssuer { created: change.revision(), ..issuer.clone() };
        self.remote_issuers.insert(issuer.id, Arc::new(issuer));
        change.touch(WatchKey::RemoteIssuers);
        Ok(Outcome::Done)
    }

    pub(super) fn admit_datacenter(
        &mut self,
        change: &mut ApplyContext,
        admit: &AdmitDatacenter,
    ) -> Result<Outcome, Rejection> {
        let is_retry = self.federation_token(&admit.secret).is_some_and(|token| token.consumed.is_some());
        let outcome = self.redeem_federation_token(change, admit)?;

        if !is_retry {
            self.forget_removal(change, admit.facts.cluster);
        }
        Ok(outcome)
    }

    pub(super) fn announce_servers_of(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        cluster: &Uuid,
        servers: &KnownServers,
    ) -> Result<Outcome, Rejection> {
        if let Some(servers) = self.record_servers_of(change, name, cluster, servers)? {
            self.retire_jwt_keys(change, |key| key.datacenter == *name && servers.is_removed(key.node));
        }
        Ok(Outcome::Done)
    }

    pub(super) fn expire_federation_tokens(&mut self, change: &mut ApplyContext) {
        let expired = self.federation_tokens.iter().filter(|(_, token)| token.expires_at < change.ended_by);

        for secret in Vec::from_iter(expired.map(|(secret, _)| *secret)) {
            self.delete_federation_token(change, &secret);
        }
    }

    pub(super) fn expire_remote_issuers(&mut self, change: &mut ApplyContext) {
        let expired = self.remote_issuers.values().filter(|issuer| issuer.not_after < change.ended_by);

        for id in Vec::from_iter(expired.map(|issuer| issuer.id)) {
            self.remote_issuers.remove(&id);
            change.touch(WatchKey::RemoteIssuers);
        }
    }

    pub(super) fn datacenter_names(&self) -> impl Iterator<Item = &Name> {
        self.datacenters.keys()
    }

    pub(super) const fn has_handback_hold(&self) -> bool {
        self.has_handback_hold
    }

    /// Returns the latest expiry of a leaf that another datacenter has issued. Those leaves are unknown here, so this
    /// assumes a full `LeafCertTTL`.
    pub(super) fn remote_leaf_expiry(&self) -> Timestamp {
        if self.datacenters.is_empty() { Timestamp::EPOCH } else { self.now().plus(self.leaf_ttl()) }
    }
}

/// Validates the record of the primary that a secondary stores at bootstrap.
pub(super) fn check_primary(primary: &Datacenter, own: &Name, own_cluster: &Uuid) -> Result<(), Rejection> {
    let what = || format!("the primary datacenter `{}`", primary.name);
    if primary.name == *own || primary.cluster == *own_cluster {
        return Err(check::invalid(what(), "the primary has the same name or cluster ID as the local datacenter"));
    }
    if !primary.is_primary {
        return Err(check::invalid(what(), "the datacenter is a secondary, not a primary"));
    }
    check_roots_and_addresses(&primary.server_roots, &primary.wan_addresses)
}

pub(super) fn check_facts(facts: &DatacenterInfo) -> Result<(), Rejection> {
    check_roots_and_addresses(&facts.server_roots, &facts.wan_addresses)
}

/// Validates the server list that a datacenter reports.
pub(super) fn check_servers(datacenter: &Name, servers: &KnownServers) -> Result<(), Rejection> {
    let what = || format!("the server list reported by datacenter `{datacenter}`");
    servers.validation_error().map_or(Ok(()), |fault| Err(check::invalid(what(), fault)))
}

/// Validates the server CA roots that authenticate a datacenter's servers, and the WAN addresses of those servers.
pub(super) fn check_roots_and_addresses(server_roots: &[Der], wan_addresses: &[String]) -> Result<(), Rejection> {
    if server_roots.is_empty() {
        return Err(check::invalid("the datacenter's server CA", "the CA has no root certificate"));
    }
    check::at_most("roots of a server CA", server_roots.len(), ROOTS_MAX)?;
    for root in server_roots {
        check::der("a server CA root", root, CERTIFICATE_BYTES_MAX)?;
    }
    check_server_roots_bytes(server_roots)?;
    check::at_most("WAN addresses of a datacenter", wan_addresses.len(), WAN_ADDRESSES_MAX)?;
    wan_addresses.iter().try_for_each(|address| check::text("WAN address", address, ADDRESS_BYTES_MAX))
}

/// Checks the total size of a server CA's roots. Other datacenters would permanently reject roots that exceed the
/// limit.
pub(super) fn check_server_roots_bytes<'a>(roots: impl IntoIterator<Item = &'a Der>) -> Result<(), Rejection> {
    let bytes = roots.into_iter().map(|root| root.as_bytes().len()).sum();
    check::at_most("bytes in a datacenter's server CA roots", bytes, SERVER_ROOTS_BYTES_MAX)
}
