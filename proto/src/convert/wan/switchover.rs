//! Converts the report that datacenters exchange during a switchover.

use std::collections::BTreeMap;

use carrack_authority::{
    id::Revision,
    recovery::switchover::{Switchover, SwitchoverId, SwitchoverPhase, SwitchoverReport},
    time::Timestamp,
};

use super::{
    MalformedMessage, cursor_from_wire, cursor_to_wire, datacenter_from_wire, datacenter_to_wire, key_id_from_wire,
    malformed_field, name_from_wire, table_from_wire, table_to_wire,
};
use crate::wan;

pub fn report_to_wire(report: &SwitchoverReport) -> wan::ReportSwitchoverResponse {
    let cursors = report.cursors.iter().map(|(table, cursor)| wan::TableCursor {
        table: table_to_wire(*table).into(),
        cursor: Some(cursor_to_wire(cursor)),
    });

    wan::ReportSwitchoverResponse {
        switchover: report.switchover.as_ref().map(switchover_to_wire),
        primary: report.primary.as_ref().map(|primary| datacenter_to_wire(primary, None)),
        active_root: report.active_root.map(|root| root.0.to_vec().into()),
        cursors: cursors.collect(),
    }
}

pub fn report_from_wire(report: wan::ReportSwitchoverResponse) -> Result<SwitchoverReport, MalformedMessage> {
    let mut cursors = BTreeMap::new();
    for entry in report.cursors {
        cursors.insert(table_from_wire(entry.table)?, cursor_from_wire(entry.cursor)?);
    }

    Ok(SwitchoverReport {
        switchover: report.switchover.as_ref().map(switchover_from_wire).transpose()?,
        primary: report.primary.map(datacenter_from_wire).transpose()?.map(|known| known.datacenter),
        active_root: report.active_root.map(|root| key_id_from_wire("root", &root)).transpose()?,
        cursors,
    })
}

fn switchover_to_wire(Switchover { id, phase, since }: &Switchover) -> wan::Switchover {
    wan::Switchover {
        from: id.from.to_string(),
        to: id.to.to_string(),
        revision: id.revision.0,
        phase: phase.as_str().into(),
        since_ms: since.0,
    }
}

fn switchover_from_wire(switchover: &wan::Switchover) -> Result<Switchover, MalformedMessage> {
    let Some(phase) = SwitchoverPhase::ALL.into_iter().find(|phase| phase.as_str() == switchover.phase) else {
        return Err(malformed_field("switchover phase", "the value is unknown"));
    };

    let id = SwitchoverId {
        from: name_from_wire("datacenter", &switchover.from)?,
        to: name_from_wire("datacenter", &switchover.to)?,
        revision: Revision(switchover.revision),
    };
    Ok(Switchover { id, phase, since: Timestamp(switchover.since_ms) })
}
