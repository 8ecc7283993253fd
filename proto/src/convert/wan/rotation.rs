//! Protobuf conversions for tainted roots and for the root rotation progress that datacenters report.

use bytes::Bytes;
use carrack_authority::{
    roots::{
        mesh::{ProxyCount, ProxyReport, RootProxies},
        root::ROOTS_MAX,
        rotation::{RootProgress, RotationProgress, TaintedRoot},
    },
    time::Timestamp,
};

use super::{MalformedMessage, key_id_from_wire, malformed_field};
use crate::wan;

pub(super) fn tainted_to_wire(tainted: &TaintedRoot) -> wan::TaintedRoot {
    wan::TaintedRoot {
        root: Bytes::copy_from_slice(&tainted.root.0),
        reason: tainted.reason.clone(),
        tainted_at_ms: tainted.tainted_at.0,
        is_compromised: tainted.is_compromised,
    }
}

pub(super) fn tainted_from_wire(tainted: &wan::TaintedRoot) -> Result<TaintedRoot, MalformedMessage> {
    let root = key_id_from_wire("tainted root", &tainted.root)?;
    let tainted_at = Timestamp(tainted.tainted_at_ms);
    Ok(TaintedRoot { root, reason: tainted.reason.clone(), tainted_at, is_compromised: tainted.is_compromised })
}

/// Converts a datacenter's report of its root rotation progress to its protobuf form.
pub fn rotation_progress_to_wire(progress: &RotationProgress) -> wan::StandRequest {
    let roots = progress.roots.iter().map(|root| wan::RootProgress {
        root: Bytes::copy_from_slice(&root.root.0),
        is_acknowledged: root.is_acknowledged,
        has_issuers: root.has_issuers,
        current: root.current,
        unexpired: root.unexpired,
        last_not_after_ms: root.last_not_after.0,
    });

    wan::StandRequest {
        activation: progress.activation,
        is_halted: progress.is_halted,
        roots: roots.collect(),
        absent: progress.absent,
        lagging: progress.lagging,
        proxies: None,
    }
}

/// Converts a datacenter's report of its Linkerd and Istio certificates to its protobuf form.
pub fn proxy_report_to_wire(report: &ProxyReport) -> wan::ProxyReport {
    let count = |proxies: ProxyCount| Some(wan::ProxyCount { count: proxies.count, until_ms: proxies.until.0 });
    let roots = report.roots.iter().map(|proxies| wan::RootProxies {
        root: Bytes::copy_from_slice(&proxies.root.0),
        in_use: proxies.in_use,
        istio_without_root: count(proxies.istio_without_root),
    });

    wan::ProxyReport {
        linkerd: count(report.linkerd),
        istio: count(report.istio),
        istio_with_revoked_root: count(report.istio_with_revoked_root),
        revoked_roots: report.revoked_roots,
        roots: roots.collect(),
    }
}

/// Parses a datacenter's report of its Linkerd and Istio certificates.
pub fn proxy_report_from_wire(report: wan::ProxyReport) -> Result<ProxyReport, MalformedMessage> {
    check_root_count("proxy report", report.roots.len())?;

    let count = |proxies: Option<wan::ProxyCount>| {
        proxies
            .map(|proxies| ProxyCount { count: proxies.count, until: Timestamp(proxies.until_ms) })
            .unwrap_or_default()
    };
    let roots = report.roots.into_iter().map(|proxies| {
        let root = key_id_from_wire("root", &proxies.root)?;
        Ok(RootProxies { root, in_use: proxies.in_use, istio_without_root: count(proxies.istio_without_root) })
    });

    Ok(ProxyReport {
        linkerd: count(report.linkerd),
        istio: count(report.istio),
        istio_with_revoked_root: count(report.istio_with_revoked_root),
        revoked_roots: report.revoked_roots,
        roots: roots.collect::<Result<_, MalformedMessage>>()?,
    })
}

fn check_root_count(field: &'static str, count: usize) -> Result<(), MalformedMessage> {
    if count > ROOTS_MAX {
        let reason = format!("the report lists {count} roots, but a trust bundle has at most {ROOTS_MAX}");
        return Err(malformed_field(field, reason));
    }
    Ok(())
}

/// Parses a datacenter's report of its root rotation progress.
pub fn rotation_progress_from_wire(request: wan::StandRequest) -> Result<RotationProgress, MalformedMessage> {
    check_root_count("root rotation progress", request.roots.len())?;

    let roots = request.roots.into_iter().map(|root| {
        Ok(RootProgress {
            root: key_id_from_wire("root", &root.root)?,
            is_acknowledged: root.is_acknowledged,
            has_issuers: root.has_issuers,
            current: root.current,
            unexpired: root.unexpired,
            last_not_after: Timestamp(root.last_not_after_ms),
        })
    });

    Ok(RotationProgress {
        activation: request.activation,
        is_halted: request.is_halted,
        roots: roots.collect::<Result<_, MalformedMessage>>()?,
        absent: request.absent,
        lagging: request.lagging,
    })
}
