//! Upper bounds on encoded sizes. They do not depend on an encoder, so every release computes the same values.

use super::{Instance, InstanceChange, InstanceKey, InstanceKind};

/// The allowance for one length prefix, enum tag or number.
const FIELD_BYTES: usize = 8;
/// The allowance for an instance's kind, port, option tags and list lengths.
const INSTANCE_FIXED_BYTES: usize = 6 * FIELD_BYTES;

impl Instance {
    /// Returns an upper bound on the encoded size, in bytes. The statuses of the checks do not affect it.
    pub fn size(&self) -> usize {
        let definition = &self.definition;
        let names = text_size(&definition.id) + text_size(definition.service.as_str());
        let address = definition.address.as_deref().map_or(0, text_size);
        let destination = match &definition.kind {
            InstanceKind::Proxy(target) => {
                text_size(target.service.as_str()) + target.instance.as_deref().map_or(0, text_size)
            }
            InstanceKind::Plain | InstanceKind::Native | InstanceKind::Gateway => 0,
        };

        let tags: usize = definition.tags.iter().map(|tag| text_size(tag)).sum();
        let meta: usize = definition.meta.iter().map(|(key, value)| text_size(key) + text_size(value)).sum();
        let checks: usize =
            self.checks.iter().map(|check| text_size(&check.id) + text_size(&check.name) + 2 * FIELD_BYTES).sum();

        INSTANCE_FIXED_BYTES + names + address + destination + tags + meta + checks
    }
}

impl InstanceChange {
    /// Returns an upper bound on the encoded size, in bytes.
    pub fn size(&self) -> usize {
        let content = match self {
            Self::Put(instance) => instance.size(),
            Self::SetStatuses(key, statuses) => key_size(key) + (1 + statuses.len()) * FIELD_BYTES,
            Self::Remove(key) => key_size(key),
            Self::SetOutputs(key, outputs) => {
                key_size(key) + FIELD_BYTES + outputs.texts().iter().map(|text| text_size(text)).sum::<usize>()
            }
        };
        FIELD_BYTES + content
    }
}

fn key_size(key: &InstanceKey) -> usize {
    text_size(key.namespace.as_str()) + text_size(&key.id)
}

const fn text_size(text: &str) -> usize {
    FIELD_BYTES + text.len()
}
