//! The parts of the Kubernetes API objects that discovery needs: `discovery.k8s.io/v1` EndpointSlices and
//! `v1` Pods.
//!
//! An empty list may be `null` or absent. An absent condition means "unknown", and the API reference says to
//! assume the healthy value in that case.

use std::net::IpAddr;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::endpoint::{Endpoint, EndpointFilter, Rank};

/// The kind of Kubernetes object to list and watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    EndpointSlices,
    Pods,
}

/// A Kubernetes object's name, and its endpoints that pass the filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) name: String,
    pub(super) endpoints: Vec<Endpoint>,
}

/// One page of a Kubernetes list response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) items: Vec<Item>,
    /// The resource version of the whole list, from which a watch continues.
    pub(super) version: String,
    /// The continue token for the next page, if there is one.
    pub(super) next: Option<String>,
}

/// One event in a Kubernetes watch stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WatchEvent {
    /// An object was added or modified. Holds the object and the new resource version.
    Present(Item, String),
    /// An object was deleted. Holds its name and the new resource version.
    Absent(String, String),
    /// The resource version advanced without a relevant change.
    Bookmark(String),
    /// The watch failed. Holds the HTTP status and the server's message.
    Failed(u16, String),
}

#[derive(Deserialize)]
struct List<T> {
    metadata: ListMeta,
    items: Option<Vec<T>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListMeta {
    resource_version: String,
    #[serde(rename = "continue")]
    next: Option<String>,
}

#[derive(Deserialize)]
struct EventKind {
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Deserialize)]
struct ObjectEvent<T> {
    object: T,
}

#[derive(Deserialize)]
struct MetadataOnly {
    metadata: Meta,
}

/// The Kubernetes `Status` object, which describes a failure.
#[derive(Deserialize)]
pub(super) struct Status {
    #[serde(default)]
    pub(super) code: u16,
    #[serde(default)]
    pub(super) message: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Meta {
    #[serde(default)]
    name: String,
    #[serde(default)]
    resource_version: String,
    deletion_timestamp: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EndpointSlice {
    metadata: Meta,
    address_type: String,
    endpoints: Option<Vec<SliceEndpoint>>,
    ports: Option<Vec<SlicePort>>,
}

#[derive(Deserialize)]
struct SliceEndpoint {
    addresses: Option<Vec<String>>,
    #[serde(default)]
    conditions: Conditions,
}

#[derive(Deserialize, Default)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Deserialize)]
struct SlicePort {
    name: Option<String>,
    port: Option<u16>,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Meta,
    spec: PodSpec,
    status: Option<PodStatus>,
}

#[derive(Deserialize)]
struct PodSpec {
    containers: Option<Vec<Container>>,
}

#[derive(Deserialize)]
struct Container {
    ports: Option<Vec<ContainerPort>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerPort {
    name: Option<String>,
    container_port: u16,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodStatus {
    #[serde(default)]
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<PodIp>>,
    conditions: Option<Vec<PodCondition>>,
}

#[derive(Deserialize)]
struct PodIp {
    ip: String,
}

#[derive(Deserialize)]
struct PodCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

/// The operations that EndpointSlices and Pods have in common.
trait Object: DeserializeOwned {
    fn meta(&mut self) -> &mut Meta;
    fn endpoints(&self, filter: &EndpointFilter) -> Vec<Endpoint>;

    fn item(mut self, filter: &EndpointFilter) -> (Item, String) {
        let endpoints = self.endpoints(filter);
        let meta = self.meta();
        let name = std::mem::take(&mut meta.name);
        (Item { name, endpoints }, std::mem::take(&mut meta.resource_version))
    }
}

impl Object for EndpointSlice {
    fn meta(&mut self) -> &mut Meta {
        &mut self.metadata
    }

    fn endpoints(&self, filter: &EndpointFilter) -> Vec<Endpoint> {
        // Skip the third address type, FQDN, which no controller creates.
        if !matches!(self.address_type.as_str(), "IPv4" | "IPv6") {
            return Vec::new();
        }
        let declared = |port: &SlicePort| Some((port.name.clone().unwrap_or_default(), port.port?));
        let declared: Vec<_> = self.ports.iter().flatten().filter_map(declared).collect();
        let Some(port) = filter.port.select(&declared) else { return Vec::new() };
        let convert = |endpoint: &SliceEndpoint| {
            let rank = endpoint.conditions.rank();
            let addresses = endpoint.addresses.iter().flatten();
            addresses.filter_map(move |ip| filter.endpoint(ip.parse().ok()?, port, rank)).collect::<Vec<_>>()
        };
        self.endpoints.iter().flatten().flat_map(convert).collect()
    }
}

impl Conditions {
    /// Returns the endpoint's readiness. Prefers `serving` to `ready`, which is true for every Pod if the
    /// Service sets `publishNotReadyAddresses`.
    fn rank(&self) -> Rank {
        match (self.terminating.unwrap_or(false), self.serving.or(self.ready).unwrap_or(true)) {
            (true, _) => Rank::Terminating,
            (false, true) => Rank::Ready,
            (false, false) => Rank::NotReady,
        }
    }
}

impl Object for Pod {
    fn meta(&mut self) -> &mut Meta {
        &mut self.metadata
    }

    fn endpoints(&self, filter: &EndpointFilter) -> Vec<Endpoint> {
        let Some(status) = &self.status else { return Vec::new() };
        // The Pod has finished, and its address may now belong to another Pod.
        if matches!(status.phase.as_str(), "Succeeded" | "Failed") {
            return Vec::new();
        }
        let containers = self.spec.containers.iter().flatten();
        let ports = containers.flat_map(|container| container.ports.iter().flatten());
        let declared: Vec<_> =
            ports.map(|port| (port.name.clone().unwrap_or_default(), port.container_port)).collect();
        let Some(port) = filter.port.select(&declared) else { return Vec::new() };
        let rank = match (&self.metadata.deletion_timestamp, status.is_ready()) {
            (Some(_), _) => Rank::Terminating,
            (None, true) => Rank::Ready,
            (None, false) => Rank::NotReady,
        };
        let ips = status.ips().filter_map(|ip| ip.parse::<IpAddr>().ok());
        ips.filter_map(|ip| filter.endpoint(ip, port, rank)).collect()
    }
}

impl PodStatus {
    fn is_ready(&self) -> bool {
        self.conditions
            .iter()
            .flatten()
            .any(|condition| condition.kind == "Ready" && condition.status == "True")
    }

    /// Returns the addresses in `podIPs`, falling back to `podIP`, which is the first of them.
    fn ips(&self) -> impl Iterator<Item = &str> {
        let many = self.pod_ips.iter().flatten().map(|ip| ip.ip.as_str());
        let one = if self.pod_ips.as_ref().is_none_or(Vec::is_empty) { self.pod_ip.as_deref() } else { None };
        many.chain(one)
    }
}

impl Resource {
    /// Parses one page of a list response.
    pub(super) fn page(self, json: &[u8], filter: &EndpointFilter) -> Result<Page, serde_json::Error> {
        match self {
            Self::EndpointSlices => page::<EndpointSlice>(json, filter),
            Self::Pods => page::<Pod>(json, filter),
        }
    }

    /// Parses one line of a watch stream.
    pub(super) fn event(self, json: &[u8], filter: &EndpointFilter) -> Result<WatchEvent, serde_json::Error> {
        match self {
            Self::EndpointSlices => event::<EndpointSlice>(json, filter),
            Self::Pods => event::<Pod>(json, filter),
        }
    }
}

fn page<T: Object>(json: &[u8], filter: &EndpointFilter) -> Result<Page, serde_json::Error> {
    let List { metadata, items } = serde_json::from_slice::<List<T>>(json)?;
    let items = items.unwrap_or_default().into_iter().map(|object| object.item(filter).0).collect();
    let next = metadata.next.filter(|next| !next.is_empty());
    Ok(Page { items, version: metadata.resource_version, next })
}

fn event<T: Object>(json: &[u8], filter: &EndpointFilter) -> Result<WatchEvent, serde_json::Error> {
    let EventKind { kind } = serde_json::from_slice(json)?;
    Ok(match kind.as_str() {
        "ADDED" | "MODIFIED" => {
            let (item, version) = serde_json::from_slice::<ObjectEvent<T>>(json)?.object.item(filter);
            WatchEvent::Present(item, version)
        }
        "ERROR" => {
            let Status { code, message } = serde_json::from_slice::<ObjectEvent<Status>>(json)?.object;
            WatchEvent::Failed(code, message)
        }
        "DELETED" => {
            let MetadataOnly { metadata } = serde_json::from_slice::<ObjectEvent<MetadataOnly>>(json)?.object;
            WatchEvent::Absent(metadata.name, metadata.resource_version)
        }
        // A bookmark, or a future event type, which also has a resource version.
        _ => WatchEvent::Bookmark(
            serde_json::from_slice::<ObjectEvent<MetadataOnly>>(json)?.object.metadata.resource_version,
        ),
    })
}

#[cfg(test)]
mod tests;
