//! Reads a Consul snapshot as a stream. Its `state.bin` is a MessagePack header, followed by records that each consist
//! of a type byte and a MessagePack value. Go's binary data is encoded as strings, which need not be UTF-8.
//!
//! Errors never quote a value, because it may be a secret.

use std::io::{self, BufRead, BufReader, Read};

use carrack_authority::{spiffe::Name, time::Timestamp};
use prost::Message;
use rmpv::{Value as Packed, decode};
use serde_json::{Value, json};

use super::{ConsulExport, gateway_key, text};
use crate::backup::{archive, error::BackupError};

/// Maximum size of one record. Consul's default limit for a value is 512 KiB.
const RECORD_BYTES_MAX: u64 = 16 << 20;
/// Maximum nesting. The decoder counts each level twice.
const DEPTH_MAX: usize = 2 * 64;
/// Maximum memory for the records that are kept, estimated from the two sizes below.
const KEPT_BYTES_MAX: usize = 2 << 30;
const VALUE_BYTES: usize = 64;
const MAP_BYTES: usize = 640;
/// Maximum number of kinds in [`ConsulExport::unsupported`].
const KINDS_MAX: usize = 64;
/// The seconds from the start of year 1, which is Go's epoch, to the Unix epoch.
const GO_TO_UNIX_SECONDS: u64 = 62_135_596_800;

// The record types, from `MessageType` in Consul's `agent/structs`.
const REGISTRATION: u8 = 0;
const KEY_VALUE: u8 = 2;
const LEGACY_ACL: u8 = 4;
const PREPARED_QUERY: u8 = 7;
const LEGACY_INTENTION: u8 = 12;
const ROOT: u8 = 13;
const PROVIDER_STATE: u8 = 14;
const CA_CONFIG: u8 = 15;
const TOKEN: u8 = 17;
const POLICY: u8 = 19;
const CONFIG_ENTRY: u8 = 22;
const ROLE: u8 = 23;
const BINDING_RULE: u8 = 25;
const AUTH_METHOD: u8 = 27;
const SYSTEM_METADATA: u8 = 31;
const PEERING: u8 = 35;
/// The highest type in Consul Community Edition 1.22.
const LAST_KNOWN: u8 = 44;
const NAMESPACE: u8 = 65;

/// The field that marks a namespace whose record has content that cannot be decoded.
pub const INCOMPLETE: &str = "Incomplete";

/// The known fields of a namespace record. Consul Enterprise does not publish its schema.
#[derive(Message)]
struct NamespaceRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    description: String,
    #[prost(uint64, tag = "6")]
    create_index: u64,
    #[prost(uint64, tag = "7")]
    modify_index: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the file is not a Consul snapshot")]
    OtherFormat,
    #[error("the snapshot is truncated or corrupt")]
    Unreadable(#[from] io::Error),
    #[error("the snapshot is invalid: {0}")]
    Invalid(String),
}

fn invalid(reason: impl ToString) -> SnapshotError {
    SnapshotError::Invalid(reason.to_string())
}

/// Reads a snapshot file and verifies its checksums.
pub fn read(file: impl BufRead) -> Result<ConsulExport, SnapshotError> {
    let unpacked = archive::unpack(file, |state| {
        let export = read_state(BufReader::new(&mut *state));
        io::copy(state, &mut io::sink())?;
        Ok(export)
    });

    match unpacked {
        Ok((_, export)) => export,
        Err(BackupError::NotGzip) => Err(SnapshotError::OtherFormat),
        Err(BackupError::Unreadable(error)) => Err(error.into()),
        Err(BackupError::Damaged(reason)) => Err(invalid(reason)),
        Err(error) => Err(invalid(error)),
    }
}

/// Reads the content of `state.bin`.
pub fn read_state(mut state: impl BufRead) -> Result<ConsulExport, SnapshotError> {
    let index = read_value(&mut state)?["LastIndex"].as_u64().ok_or(SnapshotError::OtherFormat)?;
    let export = ConsulExport { index, from_snapshot: true, ..ConsulExport::default() };
    let mut collector = Collector { export, ..Collector::default() };

    while let Some(&kind) = state.fill_buf()?.first() {
        state.consume(1);
        collector.add(kind, &read_value(&mut state)?)?;
    }
    collector.finish()
}

fn read_value(input: &mut impl Read) -> Result<Packed, SnapshotError> {
    let mut bounded = input.take(RECORD_BYTES_MAX);
    decode::read_value_with_max_depth(&mut bounded, DEPTH_MAX).map_err(|error| match error {
        decode::Error::DepthLimitExceeded => invalid("a record is nested too deeply"),
        _ if bounded.limit() == 0 => invalid(format!("a record exceeds {RECORD_BYTES_MAX} bytes")),
        error => io::Error::from(error).into(),
    })
}

#[derive(Default)]
struct Collector {
    export: ConsulExport,
    provider_states: Vec<Value>,
    /// Whether Consul has finished converting its legacy intentions to config entries.
    uses_config_entries: bool,
    kept_bytes: usize,
}

impl Collector {
    fn add(&mut self, kind: u8, record: &Packed) -> Result<(), SnapshotError> {
        let Self { export, kept_bytes, .. } = self;
        let mut keep = |record: &Packed| {
            if record.is_map() {
                to_json(record, kept_bytes)
            } else {
                Err(invalid(format!("a record of type {kind} is not a map")))
            }
        };

        match kind {
            LEGACY_INTENTION => export.legacy_intentions.push(keep(record)?),
            ROOT => export.roots.push(keep(record)?),
            PROVIDER_STATE => self.provider_states.push(keep(record)?),
            CA_CONFIG => export.ca_config = keep(record)?,
            POLICY => export.policies.push(keep(record)?),
            ROLE => export.roles.push(keep(record)?),
            BINDING_RULE => export.binding_rules.push(keep(record)?),
            AUTH_METHOD => export.auth_methods.push(keep(record)?),
            TOKEN => {
                let mut token = keep(record)?;
                token["ExpirationTime"] = json!(expiry(&record["ExpirationTime"])?.map(|time| time.to_string()));
                export.tokens.push(token);
            }
            CONFIG_ENTRY => {
                // The record is a string with two values: the kind, and a request that contains the entry.
                let mut nested = record.as_slice().ok_or_else(|| invalid("a config entry has an unknown format"))?;
                match read_value(&mut nested)?.as_str() {
                    Some("service-intentions") => {
                        export.service_intentions.push(keep(&read_value(&mut nested)?["Entry"])?)
                    }
                    Some(kind) => self.count(&format!("{kind:.64} config entries")),
                    None => return Err(invalid("a config entry has no kind")),
                }
            }
            NAMESPACE => {
                let bytes = record.as_slice().unwrap_or_default();
                let known = NamespaceRecord::decode(bytes).unwrap_or_default();
                let is_incomplete = known.name.is_empty() || known.encoded_len() != bytes.len();
                let fields = [
                    ("Name", known.name.into()),
                    ("Description", known.description.into()),
                    (INCOMPLETE, is_incomplete.into()),
                ];
                export.namespaces.push(keep(&Packed::Map(fields.map(|(name, value)| (name.into(), value)).into()))?);
            }
            REGISTRATION => {
                // Other nodes can be registered with any datacenter, so Consul's own servers take precedence.
                let is_preferred =
                    export.datacenter.is_none() || record["Service"]["Service"].as_str() == Some("consul");
                let is_local = record["PeerName"].as_str().is_none_or(str::is_empty);
                if let Some(name) =
                    record["Datacenter"].as_str().filter(|name| is_preferred && is_local && !name.is_empty())
                {
                    export.datacenter = Some(Name::parse("datacenter", name).map_err(invalid)?);
                }

                self.count("catalog records");
                if let Some(key) = record["Service"]["Kind"].as_str().filter(|_| is_local).and_then(gateway_key) {
                    self.count(key);
                }
            }
            SYSTEM_METADATA if record["Key"].as_str() == Some("intention-format") => {
                self.uses_config_entries = record["Value"].as_str() == Some("config-entry");
            }
            KEY_VALUE => self.count("key/value entries"),
            LEGACY_ACL => self.count("tokens from before Consul 1.4"),
            PREPARED_QUERY => self.count("prepared queries"),
            PEERING => self.count("peerings"),
            _ if kind > LAST_KNOWN => self.count(&format!("records of type {kind}")),
            _ => {}
        }
        Ok(())
    }

    fn count(&mut self, kind: &str) {
        let counts = &mut self.export.unsupported;
        let kind = if counts.len() < KINDS_MAX || counts.contains_key(kind) { kind } else { "other records" };
        *counts.entry(kind.into()).or_default() += 1;
    }

    fn finish(self) -> Result<ConsulExport, SnapshotError> {
        let mut export = self.export;
        if self.uses_config_entries {
            export.legacy_intentions.clear();
        }

        let cluster = text(&export.ca_config, "ClusterID").to_ascii_lowercase();
        if !cluster.is_empty() {
            export.trust_domain = Some(format!("{cluster}.consul").parse().map_err(invalid)?);
        }

        // In a secondary datacenter, the key belongs to an intermediate CA.
        let mut root_states = self.provider_states.iter().filter(|state| text(state, "IntermediateCert").is_empty());
        let active = root_states.find(|state| Some(text(state, "RootCert").trim()) == export.active_root());
        export.root_key = active.map(|state| text(state, "PrivateKey").to_owned());
        Ok(export)
    }
}

/// Decodes the result of Go's `Time.MarshalBinary`: a version, seconds, nanoseconds and a time zone. Go's zero time
/// means that the token never expires.
fn expiry(value: &Packed) -> Result<Option<Timestamp>, SnapshotError> {
    let seconds = match value.as_slice() {
        None if value.is_nil() => return Ok(None),
        Some([1 | 2, rest @ ..]) if rest.len() >= 14 => rest.first_chunk().copied().map(u64::from_be_bytes),
        _ => None,
    };
    let seconds = seconds.ok_or_else(|| invalid("a token's ExpirationTime has an unknown format"))?;

    // The Unix epoch itself would also mean that there is no expiry.
    Ok((seconds > 0).then(|| Timestamp::from_seconds(seconds.saturating_sub(GO_TO_UNIX_SECONDS).clamp(1, 1 << 37))))
}

/// Converts a value to JSON, and adds its size to `kept_bytes`. Binary data is not preserved: it occurs only in hashes
/// and timestamps.
fn to_json(value: &Packed, kept_bytes: &mut usize) -> Result<Value, SnapshotError> {
    *kept_bytes += if value.is_map() { MAP_BYTES } else { VALUE_BYTES + value.as_slice().map_or(0, <[u8]>::len) };
    if *kept_bytes > KEPT_BYTES_MAX {
        return Err(invalid(format!("its objects need more than {KEPT_BYTES_MAX} bytes of memory")));
    }

    Ok(match value {
        Packed::Nil => Value::Null,
        Packed::Boolean(flag) => json!(flag),
        Packed::Integer(number) => number.as_u64().map_or_else(|| json!(number.as_i64()), Value::from),
        Packed::F32(_) | Packed::F64(_) => json!(value.as_f64()),
        Packed::String(_) | Packed::Binary(_) => json!(String::from_utf8_lossy(value.as_slice().unwrap_or_default())),
        Packed::Ext(..) => return Err(invalid("a record contains a MessagePack extension")),
        Packed::Array(items) => items.iter().map(|item| to_json(item, kept_bytes)).collect::<Result<_, _>>()?,
        Packed::Map(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_nil()).map(|(name, value)| {
                match to_json(name, kept_bytes)? {
                    Value::String(name) => Ok((name, to_json(value, kept_bytes)?)),
                    _ => Err(invalid("a field name is not a string")),
                }
            });
            Value::Object(fields.collect::<Result<_, _>>()?)
        }
    })
}

#[cfg(test)]
mod tests;
