//! The CPU and memory of a sidecar. Settings override the defaults, and annotations override the settings.

use serde_json::{Value, json};

const QUANTITY_BYTES_MAX: usize = 32;
/// A smaller amount of memory is a mistyped unit, such as `64m` (millibytes) for `64Mi`.
const MEMORY_BYTES_MIN: f64 = 1024.0 * 1024.0;
/// Kubernetes' suffixes, with their powers of 10.
const DECIMAL_SUFFIXES: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];
/// Kubernetes' suffixes, with their powers of 2.
const BINARY_SUFFIXES: [(&str, i32); 6] = [("Ki", 10), ("Mi", 20), ("Gi", 30), ("Ti", 40), ("Pi", 50), ("Ei", 60)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Cpu,
    Memory,
}

/// A non-negative Kubernetes quantity.
#[derive(Clone, Debug)]
struct Quantity {
    text: String,
    /// Cores or bytes.
    amount: f64,
}

/// The request and the limit of one resource. The request never exceeds the limit.
#[derive(Clone, Debug)]
pub(crate) struct Allocation {
    resource: Resource,
    request: Option<Quantity>,
    limit: Option<Quantity>,
}

/// A setting or an annotation that can override a quantity.
pub(crate) struct QuantityInput {
    pub(crate) name: &'static str,
    /// `None` keeps the inherited quantity, and zero removes it.
    pub(crate) text: Option<String>,
}

/// An invalid override. The caller reports it as the error of a setting or of an annotation.
pub(crate) enum AllocationError {
    InvalidQuantity { name: &'static str, text: String, expected: &'static str },
    RequestAboveLimit { name: &'static str, request: String, limit_name: &'static str, limit: String },
}

#[derive(Clone, Debug)]
pub(crate) struct Resources {
    pub(crate) cpu: Allocation,
    pub(crate) memory: Allocation,
}

impl Resource {
    fn accepted_form(self) -> &'static str {
        match self {
            Self::Cpu => "a CPU quantity, such as 100m or 0.5, or 0 for none",
            Self::Memory => "a memory quantity of at least 1Mi, such as 64Mi, or 0 for none",
        }
    }
}

impl Quantity {
    fn parse(text: &str) -> Option<Self> {
        if text.len() > QUANTITY_BYTES_MAX {
            return None;
        }

        let suffix = text.trim_start_matches(|character: char| character.is_ascii_digit() || character == '.');
        let number = text.strip_suffix(suffix)?;
        let power_in =
            |table: &[(&str, i32)]| table.iter().find(|(known, _)| *known == suffix).map(|(_, power)| *power);

        let amount = if let Some(power) = power_in(&BINARY_SUFFIXES) {
            number.parse::<f64>().ok()? * 2_f64.powi(power)
        } else {
            // Parsing rounds only once, so `700m` equals `0.7`. A multiplication would round again.
            let power = power_in(&DECIMAL_SUFFIXES).or_else(|| suffix.strip_prefix(['e', 'E'])?.parse().ok())?;
            format!("{number}e{power}").parse().ok()?
        };

        amount.is_finite().then(|| Self { text: text.into(), amount })
    }
}

impl QuantityInput {
    fn resolve(&self, resource: Resource, inherited: Option<&Quantity>) -> Result<Option<Quantity>, AllocationError> {
        let Some(text) = &self.text else { return Ok(inherited.cloned()) };

        match Quantity::parse(text) {
            Some(quantity) if quantity.amount == 0.0 => Ok(None),
            Some(quantity) if resource == Resource::Cpu || quantity.amount >= MEMORY_BYTES_MIN => Ok(Some(quantity)),
            _ => Err(AllocationError::InvalidQuantity {
                name: self.name,
                text: text.clone(),
                expected: resource.accepted_form(),
            }),
        }
    }
}

impl Allocation {
    /// Applies overrides. An inherited request is lowered to the new limit, but an explicit one is never changed.
    pub(crate) fn with_overrides(
        &self,
        request_input: &QuantityInput,
        limit_input: &QuantityInput,
    ) -> Result<Self, AllocationError> {
        let mut request = request_input.resolve(self.resource, self.request.as_ref())?;
        let limit = limit_input.resolve(self.resource, self.limit.as_ref())?;

        if let (Some(request), Some(limit)) = (&mut request, &limit)
            && request.amount > limit.amount
        {
            if request_input.text.is_some() {
                return Err(AllocationError::RequestAboveLimit {
                    name: request_input.name,
                    request: request.text.clone(),
                    limit_name: limit_input.name,
                    limit: limit.text.clone(),
                });
            }
            request.clone_from(limit);
        }

        Ok(Self { resource: self.resource, request, limit })
    }
}

impl Default for Resources {
    /// Sets requests, because a HorizontalPodAutoscaler needs them on every container of a pod.
    fn default() -> Self {
        Self {
            cpu: Allocation { resource: Resource::Cpu, request: Quantity::parse("10m"), limit: None },
            memory: Allocation { resource: Resource::Memory, request: Quantity::parse("32Mi"), limit: None },
        }
    }
}

impl Resources {
    /// Returns a container's `resources` field.
    pub(crate) fn to_json(&self) -> Value {
        let mut resources = json!({});
        for (name, allocation) in [("cpu", &self.cpu), ("memory", &self.memory)] {
            if let Some(limit) = &allocation.limit {
                resources["limits"][name] = json!(limit.text);
                // Kubernetes would default an absent request to the limit.
                resources["requests"][name] = json!("0");
            }
            if let Some(request) = &allocation.request {
                resources["requests"][name] = json!(request.text);
            }
        }
        resources
    }
}

/// Returns whether a container has the limits of Kubernetes' QoS class Guaranteed, and equal requests.
pub(crate) fn is_guaranteed(container: &Value) -> bool {
    let amount = |bound: &str, resource: &str| match &container["resources"][bound][resource] {
        Value::String(text) => Quantity::parse(text).map(|quantity| quantity.amount),
        number => number.as_f64(),
    };

    ["cpu", "memory"].into_iter().all(|resource| {
        let Some(limit) = amount("limits", resource).filter(|limit| *limit > 0.0) else { return false };

        // An absent request defaults to the limit.
        amount("requests", resource).is_none_or(|request| request.total_cmp(&limit).is_eq())
    })
}
