//! Applies the changes that a secondary's leader has received from the primary. Each command updates one table and
//! advances its replication cursor.

use std::collections::BTreeSet;

use crate::{
    access::acl::{PolicyId, Role},
    federation::{
        self, CaTable, Datacenter, EmergencyControls, KnownDatacenter, Page, ReplicationUpdate, RotationSettings, Table,
    },
    id::KeyId,
    issuance::trust::{BUNDLES_MAX, FederatedBundle, JWT_KEYS_MAX, JwtKey, PUBLIC_KEY_BYTES_MAX},
    key::CERTIFICATE_BYTES_MAX,
    outcome::{Outcome, Rejection},
    plan::compromise::had_server_root,
    recovery::{history::Succession, promotion::FORBIDDEN_PROMOTIONS_MAX},
    revocation::{REASON_BYTES_MAX, exposure::Withdrawals, tombstone::Tombstone},
    roots::{
        mesh::{ANCHORS_MAX, LinkerdAnchors},
        root::ROOTS_MAX,
    },
    spiffe::Name,
    state::{
        ApplyContext, State,
        access::people::check_person,
        check,
        federation::{bundles::check_bundle, datacenters::check_servers},
        recovery::history::check_history,
    },
};

impl State {
    pub(super) fn replicate_from_primary(
        &mut self,
        change: &mut ApplyContext,
        update: &ReplicationUpdate,
    ) -> Result<Outcome, Rejection> {
        let ReplicationUpdate { table, change: received, .. } = update;
        self.federation.check_next_update(&self.cluster, update)?;
        self.recovery.check_no_replication_hold()?;
        self.check_replicated_change(*table, received)?;

        self.verify_copy(update);
        let before = self.state_before_losses(update);
        match received {
            federation::Change::Nothing => {}
            federation::Change::Ca(ca) => self.replicate_ca(change, ca),
            federation::Change::CaAndSwitches(ca, controls) => {
                self.replicate_ca_table(change, ca, controls, &RotationSettings::default())
            }
            federation::Change::CaAndSettings(ca, controls, settings) => {
                self.replicate_ca_table(change, ca, controls, settings)
            }
            federation::Change::Datacenters(datacenters) => {
                self.federation.replicate_datacenters(change, &self.cluster, &datacenters.iter().collect::<Vec<_>>())
            }
            federation::Change::DatacentersAndServers(known) => {
                self.replicate_federation(change, update, known, BTreeSet::new(), &Succession::default())
            }
            federation::Change::DatacentersAndLimits(known, forbidden) => {
                self.replicate_federation(change, update, known, forbidden.clone(), &Succession::default())
            }
            federation::Change::DatacentersAndSuccession(known, forbidden, succession) => {
                self.replicate_federation(change, update, known, forbidden.clone(), succession)
            }
            federation::Change::Policies { page, put, deleted } => {
                self.access.replicate_policies(change, page.as_ref(), put, deleted);
                self.replicate_roles(change, page.as_ref(), &[], deleted)?;
                self.issuance.replicate_names(change, page.as_ref(), &[], deleted);
                self.replicate_trust(change, page.as_ref(), (&[], &[]), deleted);
            }
            federation::Change::PoliciesAndRoles { page, put, roles, keys, bundles, deleted, .. }
            | federation::Change::PoliciesAndNames { page, put, roles, keys, bundles, deleted, .. } => {
                self.access.replicate_policies(change, page.as_ref(), put, deleted);
                self.replicate_roles(change, page.as_ref(), roles, deleted)?;
                self.issuance.replicate_names(change, page.as_ref(), &received.assigned_names(), deleted);
                self.replicate_trust(change, page.as_ref(), (keys, bundles), deleted);
            }
            federation::Change::Tokens { page, put, deleted }
            | federation::Change::TokensAndCreators { page, put, deleted, .. } => {
                let tombstones = self.revocation.tombstones();
                self.access.replicate_tokens(change, &self.cluster, tombstones, (page.as_ref(), put, deleted));
                self.access.replicate_creators(change, &self.cluster, put, received.creators());
            }
            federation::Change::Intentions { page, put, deleted } => {
                self.access.replicate_intentions(change, page.as_ref(), put, deleted)
            }
            federation::Change::Revocations { put, .. } => self.replicate_revocations(change, put),
            federation::Change::RevocationsAndTombstones { put, tombstones, .. } => {
                self.replicate_revocations(change, put);
                change.add_tombstones(tombstones.iter().cloned());
            }
            federation::Change::RevokedIssuers(issuers) => self.replicate_revoked_issuers(change, issuers),
            federation::Change::Withdrawals(withdrawals) => self.replicate_withdrawals(change, withdrawals),
        }

        if let Some(before) = before {
            self.record_losses(&before, update);
        }

        self.federation.advance_cursor(change, update);
        if *table == Table::Tokens {
            self.recovery.complete_reattachment();
        }
        Ok(Outcome::Done)
    }

    /// Validates a replicated change completely before any state is modified.
    fn check_replicated_change(&self, table: Table, received: &federation::Change) -> Result<(), Rejection> {
        match (received, table) {
            (federation::Change::Nothing, _) => Ok(()),
            (federation::Change::Ca(ca), Table::Ca) => self.roots.check_ca(&self.cluster, ca),
            (federation::Change::CaAndSwitches(ca, controls), Table::Ca) => self.check_ca_table(ca, controls),
            (federation::Change::CaAndSettings(ca, controls, settings), Table::Ca) => {
                check_anchors(settings)?;
                self.check_ca_table(ca, controls)
            }
            (federation::Change::Datacenters(datacenters), Table::Datacenters) => {
                self.federation.check_datacenters(&self.cluster, &datacenters.iter().collect::<Vec<_>>())
            }
            (federation::Change::DatacentersAndServers(known), Table::Datacenters) => {
                self.check_known_datacenters(known)
            }
            (federation::Change::DatacentersAndLimits(known, forbidden), Table::Datacenters) => {
                check::at_most("forbidden promotions", forbidden.len(), FORBIDDEN_PROMOTIONS_MAX)?;
                self.check_known_datacenters(known)
            }
            (federation::Change::DatacentersAndSuccession(known, forbidden, succession), Table::Datacenters) => {
                check::at_most("forbidden promotions", forbidden.len(), FORBIDDEN_PROMOTIONS_MAX)?;
                check_history(&succession.history)?;
                succession.key.iter().try_for_each(|key| check::der("a succession key", key, CERTIFICATE_BYTES_MAX))?;
                self.check_known_datacenters(known)
            }
            (federation::Change::Policies { put, .. }, Table::Policies) => self.access.check_replicated_policies(put),
            (
                batch @ (federation::Change::PoliciesAndRoles { put, roles, keys, bundles, .. }
                | federation::Change::PoliciesAndNames { put, roles, keys, bundles, .. }),
                Table::Policies,
            ) => {
                self.access.check_replicated_policies(put)?;
                self.access.check_replicated_roles(roles)?;
                self.issuance.check_replicated_names(&batch.assigned_names())?;
                self.check_replicated_trust(keys, bundles)
            }
            (
                federation::Change::Tokens { put, .. } | federation::Change::TokensAndCreators { put, .. },
                Table::Tokens,
            ) => {
                self.access.check_replicated_tokens(&self.cluster, put)?;
                received.creators().iter().try_for_each(|creator| check_person(&creator.person))
            }
            (federation::Change::Intentions { put, .. }, Table::Intentions) => {
                self.access.check_replicated_intentions(put)
            }
            (
                federation::Change::Revocations { put, .. } | federation::Change::RevocationsAndTombstones { put, .. },
                Table::Revocations,
            ) => self.revocation.check_replicated_revocations(put),
            (federation::Change::RevokedIssuers(issuers), Table::RevokedIssuers) => {
                self.revocation.check_replicated_revoked_issuers(issuers)
            }
            (federation::Change::Withdrawals(withdrawals), Table::RevokedIssuers) => {
                self.revocation.check_withdrawals(withdrawals)
            }
            _ => Err(check::invalid(
                format!("the replicated change for table `{table}`"),
                "the change belongs to another table",
            )),
        }
    }

    fn check_ca_table(&self, ca: &CaTable, controls: &EmergencyControls) -> Result<(), Rejection> {
        check::at_most("tainted roots", controls.tainted.len(), ROOTS_MAX)?;
        for tainted in &controls.tainted {
            check::text("the reason for tainting a root", &tainted.reason, REASON_BYTES_MAX)?;
        }

        self.roots.check_ca(&self.cluster, ca)
    }

    fn check_known_datacenters(&self, known: &[KnownDatacenter]) -> Result<(), Rejection> {
        self.federation.check_datacenters(&self.cluster, &datacenters_of(known))?;

        known.iter().try_for_each(|known| match &known.servers {
            Some(servers) => check_servers(&known.datacenter.name, servers),
            None => Ok(()),
        })
    }

    fn replicate_federation(
        &mut self,
        change: &mut ApplyContext,
        update: &ReplicationUpdate,
        known: &[KnownDatacenter],
        forbidden_promotions: BTreeSet<Name>,
        succession: &Succession,
    ) {
        self.federation.replicate_datacenters(change, &self.cluster, &datacenters_of(known));
        self.federation.replicate_servers(change, known);
        self.federation.set_forbidden_promotions(change, forbidden_promotions);
        self.recovery.replicate_succession(change, update.primary, succession);
    }

    fn replicate_ca_table(
        &mut self,
        change: &mut ApplyContext,
        ca: &CaTable,
        controls: &EmergencyControls,
        settings: &RotationSettings,
    ) {
        self.replicate_ca(change, ca);
        self.cluster.replicate_halt(change, controls.is_halted);
        self.roots.replicate_taints(change, &self.cluster, controls);
        self.roots.replicate_rotation_settings(change, &self.cluster, settings);
    }

    fn replicate_ca(&mut self, change: &mut ApplyContext, ca: &CaTable) {
        // A primary with an older state may still have a root that this datacenter knows to be revoked.
        let mut ca = ca.clone();
        ca.roots.retain(|root| {
            self.roots.mesh().find(&root.material.id).is_some() || !self.revocation.was_root_revoked(&root.material.id)
        });

        self.roots.put_ca_config(change, ca.config);

        let is_pruned = |id: &KeyId| ca.roots.iter().all(|root| root.material.id != *id);
        for id in Vec::from_iter(self.roots.mesh().roots.keys().copied().filter(is_pruned)) {
            self.drop_root(change, &id);
        }
        self.roots.replicate_roots(change, &self.cluster, &self.issuance, &ca);

        // The lost servers of a recovered secondary may have had issuers under roots that its backup lacks.
        let last_sync = self.federation.replication_progress(Table::Ca).last_contact;
        if self.recovery.takeover().is_some_and(|takeover| last_sync < takeover.at) {
            self.inherit_all_roots();
        }
    }

    /// Applies replicated role changes. `deleted` contains the IDs of both policies and roles.
    fn replicate_roles(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[Role],
        deleted: &[PolicyId],
    ) -> Result<(), Rejection> {
        self.access.replicate_role_deletions(change, page, put, deleted);

        for role in put {
            if let Some(namespace) = self.access.replicate_role(change, &self.cluster, role) {
                self.delete_namespace(change, &namespace)?;
            }
        }
        Ok(())
    }

    /// Checks the size limits of keys and bundles that are replicated from the primary.
    fn check_replicated_trust(&self, keys: &[JwtKey], bundles: &[FederatedBundle]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, records that the primary has deleted may still be present here.
        check::at_most("JWT-SVID signing keys", self.issuance.jwt_keys_by_key().len() + keys.len(), 2 * JWT_KEYS_MAX)?;
        check::at_most(
            "bundles of other trust domains",
            self.federation.federated_bundles_by_key().len() + bundles.len(),
            2 * BUNDLES_MAX,
        )?;

        keys.iter().try_for_each(|key| check::der("a public key", &key.public_key.spki, PUBLIC_KEY_BYTES_MAX))?;
        bundles.iter().try_for_each(|bundle| check_bundle(bundle, self.federation.bundle_limits(&self.cluster).0))
    }

    /// Applies replicated changes to JWT signing keys and federated bundles. `deleted` also contains the IDs of
    /// policies, roles and DNS name records.
    fn replicate_trust(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        (keys, bundles): (&[JwtKey], &[FederatedBundle]),
        deleted: &[PolicyId],
    ) {
        // The primary's tombstones arrive on another stream, which may lag.
        let tombstone_of = |PolicyId(key): &PolicyId| {
            let of_key = self.issuance.jwt_keys_by_key().get(key).map(|jwt_key| Tombstone::from(&**jwt_key));
            of_key.or_else(|| {
                self.federation.federated_bundles_by_key().get(key).map(|bundle| Tombstone::from(&**bundle))
            })
        };
        change.add_tombstones(deleted.iter().filter_map(tombstone_of));

        self.issuance.replicate_jwt_keys(change, page, keys, deleted);
        self.federation.replicate_federated_bundles(change, page, bundles, deleted);
    }

    fn replicate_withdrawals(&mut self, change: &mut ApplyContext, withdrawals: &Withdrawals) {
        for signature in &withdrawals.cross_signatures {
            self.roots.merge_cross_signature(&self.cluster, signature);
        }
        self.replicate_revoked_issuers(change, &withdrawals.issuers);
        self.revocation.replicate_removals(change, &withdrawals.datacenters);
        self.revocation.replicate_issuer_certificates(
            change,
            &self.cluster,
            &self.roots,
            &withdrawals.issuer_certificates,
        );
        self.revocation.replicate_revoked_servers(change, &withdrawals.servers);

        let Some(own) = self.cluster.identity().cloned() else { return };
        for server in withdrawals.servers.iter().filter(|server| server.cluster == own.id) {
            if self.cluster.member(server.node).is_some() || had_server_root(self, server.node) {
                self.put_compromised(change, &own.datacenter, server.node, "revoked in the primary datacenter");
            }
        }
    }
}

fn check_anchors(settings: &RotationSettings) -> Result<(), Rejection> {
    if let LinkerdAnchors::Confirmed(anchors) = &settings.linkerd {
        check::at_most("trust anchors of Linkerd", anchors.len(), ANCHORS_MAX)?;
    }
    if let Some(anchors) = &settings.istio {
        check::at_most("trust anchors of Istio", anchors.roots.len(), ANCHORS_MAX)?;
    }
    Ok(())
}

fn datacenters_of(known: &[KnownDatacenter]) -> Vec<&Datacenter> {
    known.iter().map(|known| &known.datacenter).collect()
}
