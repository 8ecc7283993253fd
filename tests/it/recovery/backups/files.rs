//! Backup files that are damaged, forged, foreign or too new are refused, and valid ones contain no secret.

use std::{
    collections::BTreeMap,
    fs,
    io::{Read, Write},
    sync::Arc,
};

use carrack_authority::{
    State,
    access::acl::{AccessorId, PolicyId, Token},
    id::{Digest, FeatureLevel},
    roots::root::{Ca, Root},
    state::StateRecord,
    x509::server::{ServerRootProfile, create_server_root},
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use carrack_keys::sealing::{AgeSealer, Sealer};
use carrack_proto::stored::{self, Kind, Schema, backup::BackupHead};
use carrack_server::backup::file::{self, Backup};
use carrack_tests::{
    agent::Agent,
    backup::Operator,
    command::{Carrack, expect_failure},
};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use sha2::{Digest as _, Sha256};

type Members = BTreeMap<String, Vec<u8>>;

fn unpack(archive: &[u8]) -> Members {
    let mut tar = tar::Archive::new(GzDecoder::new(archive));
    let entries = tar.entries().expect("failed to read the tar archive").map(|entry| {
        let mut entry = entry.expect("failed to read an archive entry");
        let mut content = Vec::new();
        entry.read_to_end(&mut content).expect("failed to read an archive entry");
        (String::from_utf8_lossy(&entry.path_bytes()).into_owned(), content)
    });
    entries.collect()
}

/// Repacks an archive after `edit`, with correct checksums.
fn edited(archive: &[u8], edit: impl FnOnce(&mut Members)) -> Vec<u8> {
    let mut members = unpack(archive);
    edit(&mut members);
    let line = |name: &str| format!("{}  {name}\n", Digest(Sha256::digest(&members[name]).into()));
    members.insert("SHA256SUMS".into(), (line("meta.json") + &line("state.bin")).into_bytes());

    let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, content) in members {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, name, &*content).expect("failed to build the archive");
    }
    builder.into_inner().and_then(GzEncoder::finish).expect("failed to build the archive")
}

fn with_head(archive: &[u8], schema: Schema, head: &BackupHead) -> Vec<u8> {
    edited(archive, |members| {
        let state = members.get_mut("state.bin").expect("the archive has no state.bin");
        let length = stored::length(state).expect("state.bin has no valid header");
        state.splice(
            ..length,
            stored::encode(Kind::BackupHead, schema, head).expect("failed to encode the backup header"),
        );
    })
}

/// Adds a management token to a backup, and signs the result with a new server CA whose key is sealed to `recipient`.
/// This is the best that an attacker with a copy of the backup can do.
fn forged(archive: &[u8], recipient: &str) -> Vec<u8> {
    let Backup { head, .. } = Backup::verify(archive).expect("failed to verify the backup");
    let state = Backup::verify(archive).and_then(|backup| backup.state()).expect("failed to read the backup's state");
    let mut root = Root::clone(state.roots().server().active().expect("the backup has no active server CA"));

    let key = AwsLcKeyFactory.generate(root.material.key_kind).expect("failed to generate a key");
    let signer = AwsLcKeyFactory.signer(&key).expect("failed to create a signer for the key");
    let profile = ServerRootProfile {
        cluster: &head.cluster,
        datacenter: &head.datacenter,
        serial: carrack_authority::id::Serial([1; 20]),
        now: head.taken_at,
        ttl: std::time::Duration::from_secs(86_400),
    };
    root.material.certificate = create_server_root(&*signer, &profile).expect("failed to create a certificate").der;

    let secret = key.to_pem().as_bytes().to_vec();
    let sealed = AgeSealer
        .seal(&secret, &[recipient.parse().expect("failed to parse the age recipient")])
        .expect("failed to seal the key");
    root.material.sealed_key.as_mut().expect("the root has no sealed key").ciphertext = sealed.into();
    let head = BackupHead { signer: root.material.certificate.clone(), ..head };

    let accessor = AccessorId(uuid::Uuid::from_u128(1000));
    let token = Token { accessor, policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..Token::anonymous() };
    let records = state.to_records().filter(|record| !matches!(record, StateRecord::Root(Ca::Server, _)));
    let added = [StateRecord::Root(Ca::Server, Arc::new(root)), StateRecord::Token(Arc::new(token))];
    let state = State::from_records(records.chain(added)).expect("failed to build the forged state");
    file::write(&head, &state, &*signer, &[secret.into()]).expect("failed to encode the forged backup")
}

#[test]
fn an_intact_backup_is_accepted_however_ordinary_tools_have_stored_it() {
    let operator = Operator::new();
    let cluster = operator.form(1);
    operator.save(&cluster, "good.snap");

    for script in [
        "gzip -dc <good.snap",
        "gzip <good.snap",
        "dd if=good.snap bs=1M conv=sync status=none",
        "gzip -dc <good.snap | split -b 1000 --filter=gzip",
        "mkdir x && tar -xzf good.snap -C x && tar -cz -C x .",
        "touch x/._state.bin && tar -c --format=pax x",
    ] {
        let script = format!("{script} >copy");
        Carrack::of("sh".as_ref(), ["-ec", &script]).directory(operator.directory()).run().expect_output();
        operator.inspect(&operator.path("copy")).expect_output();
        cluster.carrack(&["snapshot", "restore", &operator.path("copy")]).expect_output();
    }
}

#[test]
fn a_refused_upload_reports_its_status_and_an_endless_input_is_not_buffered() {
    let operator = Operator::new();
    let cluster = operator.form(1);
    let hosts = tempfile::tempdir().expect("failed to create a temporary directory");
    let backup = operator.save(&cluster, "padded.snap");
    let padded = fs::OpenOptions::new().write(true).open(&backup).expect("failed to open the backup");
    padded.set_len(64 << 20).expect("failed to extend the backup file");

    let restore = ["snapshot", "restore", &backup];
    expect_failure(&cluster.any().carrack("99999999-8888-7777-6666-555555555555", &restore), "status 403");

    let agent = Agent::join(&cluster, "host", hosts.path());
    let refused = agent.command(&cluster.token, &restore).run();
    expect_failure(&refused, "status 413");
    expect_failure(&refused, "--http-addr https://127.");

    expect_failure(&operator.inspect("/dev/zero"), "not gzip-compressed");
}

#[test]
fn only_an_unmodified_backup_is_accepted() {
    let operator = Operator::new();
    let cluster = operator.form(1);
    let good = fs::read(operator.save(&cluster, "good.snap")).expect("failed to read the backup");
    let state = &unpack(&good)["state.bin"];
    let token = uuid::Uuid::parse_str(&cluster.token).expect("the token's secret is not a UUID");
    for secret in [cluster.token.as_bytes(), token.as_bytes(), b"PRIVATE KEY", b"AGE-SECRET-KEY"] {
        assert!(!state.windows(secret.len()).any(|window| window == secret));
    }

    let head = Backup::verify(&good).expect("failed to verify the backup").head;
    let older = BackupHead { taken_at: head.taken_at.minus(std::time::Duration::from_secs(1)), ..head.clone() };
    let next_version = Schema::for_level(FeatureLevel(FeatureLevel::SUPPORTED.0 + 1));
    let mut flipped = good.clone();
    flipped[good.len() - 6] ^= 1;

    // This tar header declares 64 GiB of state. The size is refused before any state is decompressed.
    let mut header = tar::Header::new_gnu();
    header.set_path("state.bin").expect("failed to set the tar entry's path");
    header.set_size(64 << 30);
    header.set_cksum();
    let mut bomb = GzEncoder::new(Vec::new(), Compression::fast());
    bomb.write_all(header.as_bytes()).expect("failed to build the archive");

    let cases = [
        (Vec::new(), "not gzip-compressed"),
        (good[..good.len() / 2].to_vec(), "truncated or corrupt"),
        (good[..good.len() - 1].to_vec(), "truncated or corrupt"),
        (flipped, "truncated or corrupt"),
        (bomb.finish().expect("failed to build the archive"), "exceeds the limit"),
        (edited(&good, |members| drop(members.insert("state.bin".into(), vec![0x81; 99]))), "not a carrack backup"),
        (
            edited(&good, |members| drop(members.insert("meta.json".into(), b"{}".into()))),
            "does not match the signed header",
        ),
        (edited(&good, |members| drop(members.insert("notes".into(), Vec::new()))), "must contain exactly"),
        (with_head(&good, Schema::newest(), &older), "modified after it was signed"),
        (with_head(&good, next_version, &head), "use a newer release"),
    ];

    let file = operator.path("bad.snap");
    for (archive, phrase) in cases {
        fs::write(&file, archive).expect("failed to write the backup file");
        expect_failure(&Carrack::new(["snapshot", "inspect", &file]).run(), phrase);
        // The CLI verifies a backup before uploading it, so use another HTTP client to test the server's own check.
        let url = format!("http://{}/v1/snapshot", cluster.any().http);
        let header = format!("X-Consul-Token: {token}");
        let curl = Carrack::of("curl".as_ref(), ["-sS", "-T", &file, "-w", " %{http_code}", "-H", &header, &url]);
        let response = curl.run().expect_output();
        assert!(response.contains(phrase) && response.ends_with(" 400"), "{response}");
    }

    fs::write(&file, forged(&good, &operator.recipient)).expect("failed to write the backup file");
    expect_failure(&cluster.carrack(&["snapshot", "restore", &file]), "may be forged");
    expect_failure(&operator.inspect(&file), "the backup is forged");

    fs::write(&file, edited(&good, |_| ())).expect("failed to write the backup file");
    operator.inspect(&file).expect_output();
    cluster.carrack(&["snapshot", "restore", &file]).expect_output();
}
