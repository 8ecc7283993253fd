//! Converts the history of primaries, which replicates with the table of datacenters.

use std::collections::BTreeMap;

use carrack_authority::{
    id::Revision,
    recovery::history::{Epoch, EpochCause, LogBranch, LogPosition, PrimaryHistory},
    time::Timestamp,
};

use super::{
    MalformedMessage, malformed_field, name_from_wire, table_from_wire, table_to_wire, uuid_from_wire, uuid_to_wire,
};
use crate::wan::{self, epoch::Cause};

pub(super) fn history_to_wire(history: &PrimaryHistory) -> wan::PrimaryHistory {
    wan::PrimaryHistory { epochs: history.epochs.iter().map(epoch_to_wire).collect() }
}

pub(super) fn history_from_wire(history: wan::PrimaryHistory) -> Result<PrimaryHistory, MalformedMessage> {
    Ok(PrimaryHistory { epochs: history.epochs.into_iter().map(epoch_from_wire).collect::<Result<_, _>>()? })
}

fn epoch_to_wire(epoch: &Epoch) -> wan::Epoch {
    let (cause, reattached) = match epoch.cause {
        EpochCause::Start => (Cause::Start, None),
        EpochCause::Switchover => (Cause::Switchover, None),
        EpochCause::Promotion => (Cause::Promotion, None),
        EpochCause::MutualPromotion => (Cause::MutualPromotion, None),
        EpochCause::Reattachment(cluster) => (Cause::Reattachment, Some(cluster)),
    };

    wan::Epoch {
        id: uuid_to_wire(epoch.id),
        primary: epoch.primary.to_string(),
        cluster: uuid_to_wire(epoch.cluster),
        cause: cause.into(),
        reattached_cluster: reattached.map(uuid_to_wire).unwrap_or_default(),
        revision: epoch.revision.0,
        inherited: epoch.inherited.as_ref().map(position_to_wire),
    }
}

fn epoch_from_wire(epoch: wan::Epoch) -> Result<Epoch, MalformedMessage> {
    let cause = match epoch.cause() {
        Cause::Start => EpochCause::Start,
        Cause::Switchover => EpochCause::Switchover,
        Cause::Promotion => EpochCause::Promotion,
        Cause::MutualPromotion => EpochCause::MutualPromotion,
        Cause::Reattachment => EpochCause::Reattachment(uuid_from_wire("cluster", &epoch.reattached_cluster)?),
        Cause::Unspecified => return Err(malformed_field("cause of an epoch", "the value is unknown")),
    };

    Ok(Epoch {
        id: uuid_from_wire("epoch", &epoch.id)?,
        primary: name_from_wire("datacenter", &epoch.primary)?,
        cluster: uuid_from_wire("cluster", &epoch.cluster)?,
        cause,
        revision: Revision(epoch.revision),
        inherited: epoch.inherited.map(position_from_wire).transpose()?,
    })
}

pub(super) fn position_to_wire(position: &LogPosition) -> wan::LogPosition {
    let revisions = position.revisions.iter().map(|(table, revision)| (table_to_wire(*table).into(), revision.0));

    wan::LogPosition {
        cluster: uuid_to_wire(position.cluster),
        revisions: revisions.collect(),
        epoch: position.branch.epoch.map(uuid_to_wire),
        rolled_back_at_ms: position.branch.rolled_back_at.map(|time| time.0),
    }
}

pub(super) fn position_from_wire(position: wan::LogPosition) -> Result<LogPosition, MalformedMessage> {
    let mut revisions = BTreeMap::new();
    for (table, revision) in position.revisions {
        revisions.insert(table_from_wire(table)?, Revision(revision));
    }

    let epoch = position.epoch.map(|epoch| uuid_from_wire("epoch", &epoch)).transpose()?;
    let branch = LogBranch { epoch, rolled_back_at: position.rolled_back_at_ms.map(Timestamp) };

    Ok(LogPosition { cluster: uuid_from_wire("cluster", &position.cluster)?, revisions, branch })
}
