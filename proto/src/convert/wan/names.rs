//! Protobuf conversions for the DNS names of services, which are replicated between datacenters.

use carrack_authority::{
    id::Revision, issuance::service_names::AssignedNames, time::Timestamp, x509::leaf_name::LeafName,
};

use super::{MalformedMessage, malformed_field, service_from_wire};
use crate::wan;

pub(super) fn service_names_to_wire(record: &AssignedNames) -> wan::ServiceNames {
    let released = record.released.iter();
    wan::ServiceNames {
        service: record.service.to_string(),
        names: record.names.iter().map(ToString::to_string).collect(),
        released: released
            .map(|(name, until)| wan::ReleasedName { name: name.to_string(), until_ms: until.0 })
            .collect(),
    }
}

pub(super) fn service_names_from_wire(record: &wan::ServiceNames) -> Result<AssignedNames, MalformedMessage> {
    let name = |text: &String| text.parse::<LeafName>().map_err(|error| malformed_field("DNS name", error));
    Ok(AssignedNames {
        service: service_from_wire("service name in a DNS name record", &record.service)?,
        names: record.names.iter().map(name).collect::<Result<_, _>>()?,
        released: record
            .released
            .iter()
            .map(|released| Ok((name(&released.name)?, Timestamp(released.until_ms))))
            .collect::<Result<_, _>>()?,
        created: Revision(0),
        modified: Revision(0),
    })
}
