//! Describes the effect of a rotation or a revocation on Linkerd and Istio proxies, and the operator's steps.

use carrack_authority::{
    State,
    id::KeyId,
    roots::{
        mesh::{MeshKind, OutdatedMesh, ProxyCount},
        rotation::RootSource,
    },
    text::error_text::counted,
    time::Timestamp,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};

use crate::context::ServerContext;

/// Maximum number of problems of one kind.
pub(super) const PROBLEMS_MAX: usize = 6;
const UPDATE_LINKERD: &str =
    "set Linkerd's identityTrustAnchorsPEM to the output of `carrack ca roots --pem`, restart all meshed pods";
/// The expiry of a cross-signed certificate that Linkerd needs is reported this many `LeafCertTTL`s before it matters.
const EXPIRY_NOTICE_TTLS: u32 = 3;

fn restart_steps(mesh: MeshKind) -> String {
    match mesh {
        MeshKind::Linkerd => format!("{UPDATE_LINKERD}, and run `carrack ca confirm-mesh linkerd`"),
        MeshKind::Istio => "restart all Istio pods, and run `carrack ca confirm-mesh istio`".into(),
    }
}

fn istio_proxies(proxies: ProxyCount) -> String {
    if proxies.count == 1 { "1 Istio proxy".into() } else { format!("{} Istio proxies", proxies.count) }
}

/// Describes why a rotation waits for a mesh.
pub fn describe_wait(mesh: &OutdatedMesh) -> String {
    match *mesh {
        OutdatedMesh::Linkerd { are_anchors_known } => format!(
            "Linkerd's trust anchors {}, so the rotation pauses before activation. During the pause, \
             {UPDATE_LINKERD}, and run `carrack ca resume`, which confirms that bundle as Linkerd's anchors",
            if are_anchors_known { "cannot verify the new root" } else { "are unknown" }
        ),
        OutdatedMesh::Istio(proxies) => format!(
            "{} cannot verify the new root, so activation waits until each has renewed its certificate, at the latest \
             until {}. To end the wait sooner, once every datacenter has the new root, {}",
            istio_proxies(proxies),
            proxies.until.floor_to_second(),
            restart_steps(MeshKind::Istio)
        ),
    }
}

/// Describes the effect of a root that is activated without waiting for a mesh.
pub fn describe_cut_off(mesh: &OutdatedMesh) -> String {
    let effect = match *mesh {
        OutdatedMesh::Linkerd { are_anchors_known: true } => {
            "Linkerd proxies reject certificates under the new root, and new pods do not become ready".into()
        }
        OutdatedMesh::Linkerd { are_anchors_known: false } => {
            "Linkerd proxies may reject certificates under the new root, because their trust anchors are unknown".into()
        }
        OutdatedMesh::Istio(proxies) => format!(
            "connections can fail between newer proxies and {} with an outdated trust bundle, at the latest until {}",
            istio_proxies(proxies),
            proxies.until.floor_to_second()
        ),
    };

    format!(
        "{effect}. Once `carrack ca status` shows no rotation and no compromised root, {}",
        restart_steps(mesh.kind())
    )
}

/// Returns the warnings about meshes for a rotation to `next` that has not started yet.
pub fn rotation_warnings(
    state: &State,
    active: KeyId,
    next: &RootSource,
    is_cross_signed: bool,
    now: Timestamp,
) -> Vec<String> {
    let supplied = if let RootSource::Supplied(root) = next { Some(root.id) } else { None };
    let anchors = Vec::from_iter(supplied.into_iter().chain(is_cross_signed.then_some(active)));
    let describe = if state.is_active_root_unusable() { describe_cut_off } else { describe_wait };
    let mut warnings = Vec::from_iter(state.meshes_without(&anchors, now).iter().map(describe));

    let key_kind = next.key_kind();
    for mesh in [MeshKind::Linkerd, MeshKind::Istio]
        .into_iter()
        .filter(|mesh| state.roots().has_mesh(state.issuance(), *mesh, now))
    {
        if mesh.rejects(key_kind) {
            warnings.push(format!("{mesh} proxies are in use, and they fail under a root with an {key_kind} key."));
        }
    }
    warnings
}

/// Returns one message for each mesh that rejects new certificates, or will do so without a further decision.
pub(super) fn cut_off_problems(state: &State, now: Timestamp) -> Vec<String> {
    let current = state.cut_off_meshes(now, now);
    let mut problems =
        Vec::from_iter(current.iter().map(|mesh| format!("a mesh is cut off: {}", describe_cut_off(mesh))));

    let imminent = match state.roots().rotation().filter(|rotation| rotation.activated_at.is_none()) {
        Some(rotation) if state.overrides_meshes(rotation) => state.meshes_behind_rotation(rotation, now),
        None if state.is_active_root_unusable() => state.meshes_without(&[], now),
        _ => Vec::new(),
    };
    let is_unreported = |mesh: &&OutdatedMesh| current.iter().all(|other| other.kind() != mesh.kind());
    let imminent = imminent.iter().filter(is_unreported).map(describe_cut_off);
    problems.extend(imminent.map(|effect| format!("an emergency rotation does not wait for a mesh: {effect}")));

    let later = now.plus(state.roots().ca_config().config.leaf_ttl * EXPIRY_NOTICE_TTLS);
    if state.cut_off_meshes(now, later).iter().filter(is_unreported).any(|mesh| mesh.kind() == MeshKind::Linkerd) {
        problems.push(format!(
            "Linkerd proxies verify the active root only through a cross-signed certificate that expires soon: {}",
            restart_steps(MeshKind::Linkerd)
        ));
    }

    let post_quantum =
        state.roots().mesh().active().map(|root| root.material.key_kind).filter(|kind| kind.is_post_quantum());
    for mesh in [MeshKind::Linkerd, MeshKind::Istio]
        .into_iter()
        .filter(|mesh| state.roots().has_mesh(state.issuance(), *mesh, now))
    {
        problems.extend(post_quantum.map(|kind| {
            format!(
                "{mesh} proxies cannot verify the active root's {kind} key: run `carrack ca rollback` or rotate to \
                 another key type, and then restart all meshed pods"
            )
        }));
    }
    problems
}

/// Returns one message for each mesh that still accepts certificates under a revoked root.
pub(super) fn revoked_root_problems(state: &State, now: Timestamp) -> Vec<String> {
    let linkerd = state.revoked_linkerd_anchors(now).map(|roots| {
        let cause = match roots.first() {
            None => "Linkerd's trust anchors are unknown, so its proxies may still accept a revoked root".into(),
            Some(root) if roots.len() == 1 => {
                format!("Linkerd proxies still accept certificates under the revoked root {root}")
            }
            Some(root) => format!(
                "Linkerd proxies still accept certificates under {}, including {root}",
                counted(roots.len() as u64, "revoked root")
            ),
        };
        format!(
            "{cause}: {}. Until the last pod has restarted, new pods reject certificates under a revoked root",
            restart_steps(MeshKind::Linkerd)
        )
    });

    let istio = Some(state.istio_proxies_with_revoked_root(now)).filter(|proxies| proxies.count > 0).map(|proxies| {
        format!(
            "a revoked root is still trusted by {} until renewal, at the latest until {}: {}",
            istio_proxies(proxies),
            proxies.until.floor_to_second(),
            restart_steps(MeshKind::Istio)
        )
    });

    linkerd.into_iter().chain(istio).collect()
}

/// Returns the problems with the trust of mesh proxies. A secondary uses the primary's latest report.
pub fn problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let now = context.replica.cluster_time();
    let (cut_off, revoked) = match state.cluster().primary().map(|name| (name, state.federation().datacenter(name))) {
        None => (cut_off_problems(state, now), revoked_root_problems(state, now)),
        Some((name, primary)) => {
            let report = primary.and_then(|primary| context.status.reports.latest(primary, now)).unwrap_or_default();
            let locate = |problems: Vec<String>| {
                Vec::from_iter(
                    problems
                        .iter()
                        .map(|problem| format!("{problem} (run the commands in the primary datacenter {name})")),
                )
            };
            (locate(report.cut_off_meshes), locate(report.meshes_with_revoked_root))
        }
    };

    Code::MeshCutOff.each(cut_off).chain(Code::MeshTrustsRevokedRoot.each(revoked)).collect()
}
