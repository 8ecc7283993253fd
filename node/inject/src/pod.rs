//! The containers and ports of a pod. A webhook runs before the API server's validation, and files have none, so any
//! field can be missing or have the wrong type.

use serde_json::Value;

use crate::{InjectError, error::excerpt, field::Field};

/// Maximum number of a pod's own containers, including init containers.
pub(crate) const CONTAINERS_MAX: usize = 128;

pub(crate) struct Pod<'a> {
    pub(crate) spec: Field<'a>,
    /// The regular containers, of which there is at least one, and then the init containers.
    pub(crate) containers: Vec<Container<'a>>,
}

pub(crate) struct Container<'a> {
    pub(crate) field: Field<'a>,
    /// The name, truncated and escaped for messages.
    pub(crate) name: String,
    /// False for an init container that exits before the application starts.
    pub(crate) keeps_running: bool,
    pub(crate) ports: Vec<ContainerPort<'a>>,
}

pub(crate) struct ContainerPort<'a> {
    pub(crate) name: Option<&'a str>,
    pub(crate) number: u16,
    pub(crate) is_tcp: bool,
}

impl<'a> Pod<'a> {
    pub(crate) fn parse(root: &Field<'a>) -> Result<Self, InjectError> {
        let spec = root.member("spec");
        let regular = spec.member("containers");
        if regular.items()?.next().is_none() {
            return Err(regular.invalid("a list with at least one container"));
        }

        let mut containers = Vec::new();
        for (list, is_regular) in [(regular, true), (spec.member("initContainers"), false)] {
            for field in list.items()? {
                if containers.len() == CONTAINERS_MAX {
                    return Err(InjectError::TooManyContainers);
                }
                containers.push(Container::parse(field, is_regular)?);
            }
        }

        Ok(Self { spec, containers })
    }

    pub(crate) fn first_container(&self) -> &Container<'a> {
        &self.containers[0]
    }

    /// Returns the regular containers and the pod's own native sidecars.
    pub(crate) fn running_containers(&self) -> impl Iterator<Item = &Container<'a>> {
        self.containers.iter().filter(|container| container.keeps_running)
    }
}

impl<'a> Container<'a> {
    fn parse(field: Field<'a>, is_regular: bool) -> Result<Self, InjectError> {
        let name = field.string("name").ok_or_else(|| field.invalid("a container with a name"))?;
        let keeps_running = is_regular || field.string("restartPolicy") == Some("Always");
        let ports = field.member("ports").items()?.map(|port| ContainerPort::parse(&port)).collect::<Result<_, _>>()?;

        Ok(Self { field, name: excerpt(name), keeps_running, ports })
    }

    pub(crate) fn tcp_ports(&self) -> impl Iterator<Item = u16> {
        self.ports.iter().filter(|port| port.is_tcp).map(|port| port.number)
    }

    /// Returns the ports that the container's probes connect to. The container does not have to declare them.
    pub(crate) fn probed_ports(&self) -> impl Iterator<Item = u16> {
        let probes = ["startupProbe", "readinessProbe", "livenessProbe"].map(|probe| &self.field.value[probe]);
        let actions = probes.into_iter().flat_map(|probe| ["httpGet", "tcpSocket", "grpc"].map(|kind| &probe[kind]));
        actions.filter_map(|action| self.probe_port(action))
    }

    /// Resolves the port of a probe's action. As in the kubelet, a name refers only to this container's ports.
    pub(crate) fn probe_port(&self, action: &Value) -> Option<u16> {
        match &action["port"] {
            Value::String(name) => self.ports.iter().find(|port| port.name == Some(name)).map(|port| port.number),
            number => port_number(number),
        }
    }
}

impl<'a> ContainerPort<'a> {
    fn parse(field: &Field<'a>) -> Result<Self, InjectError> {
        let number = field.member("containerPort");

        Ok(Self {
            name: field.string("name"),
            number: port_number(number.value).ok_or_else(|| number.invalid("an unquoted number from 1 to 65535"))?,
            is_tcp: field.string("protocol").is_none_or(|protocol| protocol == "TCP"),
        })
    }
}

fn port_number(value: &Value) -> Option<u16> {
    u16::try_from(value.as_u64()?).ok().filter(|port| *port != 0)
}
