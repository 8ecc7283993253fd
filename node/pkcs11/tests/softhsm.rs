//! Tests against SoftHSM. The module reads SOFTHSM2_CONF once per process, and PKCS#11 state is process-wide, so
//! each test runs in a child process with its own directory and tokens.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the test")]

use std::{
    any, env, fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    thread,
    time::Duration,
};

use carrack_authority::{
    id::Serial,
    issuance::leaf::{LeafIssuer, LeafProfile},
    key::{Der, KeyKind, PublicKey, Signer},
    spiffe::{Identity, Name, SpiffeId, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateAuthority, CsrLimits, RequestedName, SignedCertificate, Usage, VerifiedCsr, VerifiedIssuerCsr,
        build_csr,
        certificate::{CrossCertProfile, IssuerProfile, RootProfile, create_root, sign_cross_cert, sign_issuer},
        pem, verify_chain,
    },
};
use carrack_pkcs11::{Hsm, HsmError, HsmKey, HsmTokenConfig};
use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Pkcs11},
    session::UserType,
    types::AuthPin,
};

/// Debian's path on every architecture.
const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
const PIN: &str = "271828";
const NOW: Timestamp = Timestamp(1_795_348_800_500);
const DAY: Duration = Duration::from_secs(86_400);
/// Set in the test's child process.
const DIRECTORY: &str = "CARRACK_SOFTHSM_TEST_DIRECTORY";

/// Runs `test` in a child process, with these tokens and lines of SoftHSM's configuration.
fn run_isolated<T: Fn(&Path)>(tokens: &[&str], configuration: &str, test: T) {
    if let Some(directory) = env::var_os(DIRECTORY) {
        return test(Path::new(&directory));
    }

    let directory = tempfile::tempdir().unwrap();
    let token_dir = directory.path().join("tokens");
    let file = directory.path().join("softhsm2.conf");
    fs::create_dir(&token_dir).unwrap();
    let lines = format!("directories.tokendir = {}\nlog.level = ERROR\n{configuration}\n", token_dir.display());
    fs::write(&file, lines).unwrap();

    for label in tokens {
        let init = ["--init-token", "--free", "--label", label, "--so-pin", "31415926", "--pin", PIN];
        run(Command::new("softhsm2-util").args(init).env("SOFTHSM2_CONF", &file));
    }

    // A closure is named after the function around it: `softhsm::the_test::{{closure}}`.
    let name = any::type_name::<T>().split("::").nth(1).expect("the closure must be defined in the test");
    let text = run(Command::new(env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env("SOFTHSM2_CONF", &file)
        .env(DIRECTORY, directory.path()));
    assert!(text.contains("1 passed"), "{text}");
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    text
}

/// Runs `pkcs11-tool`, as an HSM administrator would.
fn pkcs11_tool(token: &str, arguments: &[&str]) -> String {
    let login = ["--module", MODULE, "--token-label", token, "--login", "--pin", PIN];
    run(Command::new("pkcs11-tool").args(login).args(arguments))
}

fn token_config(token: &str) -> HsmTokenConfig {
    HsmTokenConfig { module: MODULE.into(), token: token.into(), pin: PIN.to_owned().into() }
}

fn with_pin(token: &str, pin: &str) -> HsmTokenConfig {
    HsmTokenConfig { pin: pin.to_owned().into(), ..token_config(token) }
}

fn open(token: &str) -> Hsm {
    Hsm::open(&token_config(token)).unwrap()
}

fn serial(number: u8) -> Serial {
    Serial::from_random([number; 20])
}

fn trust_domain() -> TrustDomain {
    "example.org".parse().unwrap()
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn root_of(key: &dyn Signer) -> SignedCertificate {
    let profile = RootProfile { trust_domain: &trust_domain(), serial: serial(1), now: NOW, ttl: DAY * 3650 };
    create_root(key, &profile).unwrap()
}

/// Checks that the key's signatures verify, by building and verifying a CSR.
fn assert_signs(key: &HsmKey) {
    let csr = build_csr(key, &RequestedName::Issuer(&trust_domain())).unwrap();
    let csr = VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    assert_eq!(csr.public_key(), key.public_key());
}

#[test]
fn every_key_kind_can_be_generated_found_and_used_to_sign() {
    run_isolated(&["roots"], "", |_| {
        for kind in KeyKind::CLASSICAL {
            let label = format!("the {kind} key");
            assert!(open("roots").find(&label).unwrap().is_none());
            let generated = open("roots").generate(&label, kind).unwrap();
            assert_eq!(generated.public_key().kind, kind);
            assert_signs(&generated);

            let public = generated.public_key().clone();
            drop(generated);
            for found in
                [open("roots").find(&label).unwrap().unwrap(), open("roots").find_by_public_key(&public).unwrap()]
            {
                assert_eq!(found.public_key(), &public);
                assert_signs(&found);
            }

            // `pkcs11-tool` lists the key pair, and the private key is not extractable.
            let id = public.id.to_string().replace(':', "");
            let listed = pkcs11_tool("roots", &["--list-objects", "--id", &id]);
            assert_eq!(listed.matches(&label).count(), 2, "{listed}");
            assert!(listed.contains("Usage:      sign\n"), "{listed}");
            assert!(listed.contains("Access:     sensitive, always sensitive, never extractable, local"), "{listed}");
        }
    });
}

/// Every key in the chain is in an HSM, and the verifier trusts only the old root.
#[test]
fn roots_in_two_tokens_sign_a_valid_issuer_and_cross_cert() {
    run_isolated(&["old", "new"], "", |directory| {
        let generate = |token, label, kind| Arc::new(open(token).generate(label, kind).unwrap());
        let old_key = generate("old", "root", KeyKind::EcP384);
        let new_key = generate("new", "root", KeyKind::Rsa3072);
        assert_ne!(old_key.public_key(), new_key.public_key());
        let old = root_of(&*old_key);
        let new = root_of(&*new_key);
        let old_ca = authority(&old, old_key);
        let new_ca = authority(&new, new_key);

        let domain = trust_domain();
        let cross_cert = CrossCertProfile { new_root: &new.facts, trust_domain: &domain, serial: serial(3), now: NOW };
        let cross_cert = sign_cross_cert(&old_ca, &cross_cert).unwrap();

        let issuer_key = generate("new", "issuer", KeyKind::EcP256);
        let issuer = issuer_of(&new_ca, &*issuer_key);
        let leaf = leaf_of(&new, &issuer, issuer_key, &open("old").generate("leaf", KeyKind::EcP256).unwrap());

        let intermediates = [issuer.der.as_bytes(), cross_cert.der.as_bytes()];
        let identity =
            verify_chain(leaf.der.as_bytes(), &intermediates, &[old.der.as_bytes()], NOW, Usage::Server).unwrap();
        assert_eq!(identity.to_string(), "spiffe://example.org/ns/default/dc/dc1/svc/web");

        let file = |name: &str, certificates: &[&Der]| {
            let path = directory.join(name);
            fs::write(&path, pem::encode_certificates(certificates.iter().copied())).unwrap();
            path
        };
        let anchor = file("old.pem", &[&old.der]);
        let untrusted = file("between.pem", &[&issuer.der, &cross_cert.der]);
        let verified = run(Command::new("openssl")
            .args(["verify", "-x509_strict", "-attime", &NOW.seconds().to_string(), "-CAfile"])
            .arg(anchor)
            .arg("-untrusted")
            .arg(untrusted)
            .arg(file("leaf.pem", &[&leaf.der])));
        assert!(verified.ends_with("leaf.pem: OK\n"), "{verified}");
    });
}

fn authority(certificate: &SignedCertificate, key: Arc<HsmKey>) -> CertificateAuthority {
    CertificateAuthority::new(certificate.der.clone(), key).unwrap()
}

fn issuer_of(root: &CertificateAuthority, key: &dyn Signer) -> SignedCertificate {
    let csr = build_csr(key, &RequestedName::Issuer(&trust_domain())).unwrap();
    let csr = &VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    let trust_domain = &trust_domain();
    let datacenter = &name("dc1");
    let server = &name("a");
    let serial = serial(2);
    let ttl = DAY * 365;
    sign_issuer(root, &IssuerProfile { csr, trust_domain, datacenter, server, serial, now: NOW, ttl }).unwrap()
}

fn leaf_of(
    root: &SignedCertificate,
    issuer: &SignedCertificate,
    issuer_key: Arc<HsmKey>,
    key: &dyn Signer,
) -> SignedCertificate {
    let issuer = LeafIssuer::new(issuer.der.clone(), &root.facts, issuer_key, trust_domain(), name("dc1")).unwrap();
    let identity = Identity::Spiffe(SpiffeId::service(trust_domain(), name("dc1"), name("web")));
    let csr = build_csr(key, &RequestedName::Leaf(&identity)).unwrap();
    let csr = &VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    issuer.sign(&LeafProfile { csr, serial: serial(4), now: NOW, clocks: NOW, ttl: DAY * 3 }).unwrap()
}

/// Generates a key pair for import: a PKCS#8 file and a DER public key file.
fn key_files(directory: &Path, name: &str, options: &[&str]) -> (PathBuf, PathBuf, PublicKey) {
    let private = directory.join(format!("{name}.pem"));
    let public = directory.join(format!("{name}.der"));
    run(Command::new("openssl").arg("genpkey").args(options).arg("-out").arg(&private));
    run(Command::new("openssl")
        .args(["pkey", "-pubout", "-outform", "DER", "-in"])
        .arg(&private)
        .arg("-out")
        .arg(&public));
    let key = PublicKey::from_spki(&fs::read(&public).unwrap()).unwrap();
    (private, public, key)
}

fn import(private: &Path, label: &str, id: &str, more: &[&str]) {
    let arguments = ["--token", "roots", "--pin", PIN, "--label", label, "--id", id, "--import"];
    run(Command::new("softhsm2-util").args(arguments).arg(private).args(more));
}

const P256: [&str; 4] = ["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"];
const P384: [&str; 4] = ["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384"];
const RSA: [&str; 4] = ["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];

#[test]
fn external_keys_are_found_by_public_key_and_label() {
    run_isolated(&["roots"], "", |directory| {
        let (elliptic, _, elliptic_key) = key_files(directory, "elliptic", &P384);
        import(&elliptic, "elliptic", "0a", &[]);
        let (rsa, _, rsa_key) = key_files(directory, "rsa", &RSA);
        import(&rsa, "rsa", "0b", &["--no-public-key"]);
        // Without CKA_ID, only the label links the private and public key.
        pkcs11_tool("roots", &["--keypairgen", "--key-type", "EC:prime256v1", "--label", "unnumbered"]);
        pkcs11_tool("roots", &["--keypairgen", "--key-type", "EC:prime256v1", "--label", "another", "--id", "0c"]);

        let hsm = open("roots");
        for (label, key) in [("elliptic", elliptic_key), ("rsa", rsa_key)] {
            assert_eq!(hsm.find_by_public_key(&key).unwrap().public_key(), &key);
            assert_eq!(hsm.find(label).unwrap().unwrap().public_key(), &key);
            assert_signs(&hsm.find_by_public_key(&key).unwrap());
        }
        for label in ["unnumbered", "another"] {
            let key = hsm.find(label).unwrap().unwrap();
            assert_signs(&key);
            assert_signs(&hsm.find_by_public_key(key.public_key()).unwrap());
        }
    });
}

#[test]
fn a_private_key_alone_is_found_by_its_id_and_never_paired_with_a_foreign_public_key() {
    run_isolated(&["roots"], "", |directory| {
        let (private, _, key) = key_files(directory, "own", &P256);
        import(&private, "alone", &key.id.to_string().replace(':', ""), &["--no-public-key"]);
        let (_, foreign, _) = key_files(directory, "foreign", &P256);
        let file = foreign.to_str().unwrap();
        let id = key.id.to_string().replace(':', "");
        pkcs11_tool("roots", &["--write-object", file, "--type", "pubkey", "--label", "alone", "--id", &id]);

        let hsm = open("roots");
        assert_signs(&hsm.find_by_public_key(&key).unwrap());
        let error = hsm.find("alone").unwrap_err().to_string();
        let start = "the HSM token `roots` has no public key that matches its private key `alone`; import the public";
        assert!(error.starts_with(start), "{error}");
        let foreign = PublicKey::from_spki(&fs::read(foreign).unwrap()).unwrap();
        assert!(matches!(hsm.find_by_public_key(&foreign), Err(HsmError::NoKey { .. })));
    });
}

#[test]
fn invalid_module_or_token_label_is_explained() {
    run_isolated(&["roots", "spare", "twin", "twin"], "", |directory| {
        let error = |config: &HsmTokenConfig| Hsm::open(config).unwrap_err().to_string();
        let with_module = |module: PathBuf| error(&HsmTokenConfig { module, ..token_config("roots") });

        let missing = with_module(directory.join("missing.so"));
        assert!(missing.contains("missing.so cannot be read: No such file or directory"), "{missing}");
        let text = directory.join("text.so");
        fs::write(&text, "no library").unwrap();
        assert!(with_module(text).contains("text.so cannot be loaded as a PKCS#11 module on this server: "));

        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let library = maps.split_whitespace().find(|word| word.ends_with("/libc.so.6")).unwrap();
        let library = with_module(library.into());
        assert!(library.contains("libc.so.6 cannot be loaded as a PKCS#11 module on this server: "), "{library}");

        let unknown = error(&token_config("root"));
        assert!(unknown.contains("has no token with the label `root` (available tokens: "), "{unknown}");
        assert!(unknown.contains("`roots`") && unknown.contains("`spare`"), "{unknown}");
        let twins = error(&token_config("twin"));
        assert!(twins.starts_with("2 tokens of the PKCS#11 module "), "{twins}");
    });
}

#[test]
fn a_wrong_pin_is_tried_once_and_the_right_one_still_opens() {
    run_isolated(&["roots"], "", |_| {
        let wrong = with_pin("roots", "161803");
        let errors = [Hsm::open(&wrong).unwrap_err(), Hsm::open(&wrong).unwrap_err()];
        assert_eq!(errors[0], HsmError::WrongPin { token: "roots".into() });
        assert_eq!(errors[1], HsmError::PinRefusedBefore { token: "roots".into() });
        assert!(errors.iter().all(|error| !format!("{error} {error:?}").contains("161803")));

        let key = open("roots").generate("root", KeyKind::EcP256).unwrap();
        // An existing login does not validate a wrong PIN, and survives the attempt.
        assert!(matches!(Hsm::open(&with_pin("roots", "1618033")), Err(HsmError::WrongPin { .. })));
        assert!(matches!(Hsm::open(&wrong), Err(HsmError::PinRefusedBefore { .. })));
        assert_signs(&key);
    });
}

#[test]
fn a_malformed_pin_costs_no_login_attempt() {
    run_isolated(&["roots"], "", |_| {
        for pin in ["", "271828\n271828", "\u{feff}271828", "271828\0", "271", &"2".repeat(256)] {
            let error = Hsm::open(&with_pin("roots", pin)).unwrap_err();
            assert!(matches!(error, HsmError::MalformedPin { .. }), "{pin:?}: {error}");
            assert!(!format!("{error} {error:?}").contains("271"));
        }
        assert_signs(&open("roots").generate("root", KeyKind::EcP256).unwrap());
    });
}

/// A PKCS#11 login is process-wide, and the PIN of a second login is not checked.
#[test]
fn wrong_pin_is_rejected_despite_an_existing_login() {
    run_isolated(&["roots", "spare"], "", |_| {
        let _started = open("spare");
        let module = Pkcs11::new(MODULE).unwrap();
        let slots = module.get_slots_with_initialized_token().unwrap();
        let slot = slots.into_iter().find(|slot| module.get_token_info(*slot).unwrap().label() == "roots").unwrap();
        let session = module.open_ro_session(slot).unwrap();

        session.login(UserType::User, Some(&AuthPin::new(PIN.into()))).unwrap();
        assert!(matches!(Hsm::open(&with_pin("roots", "161803")), Err(HsmError::WrongPin { .. })));
        session.login(UserType::User, Some(&AuthPin::new(PIN.into()))).unwrap();
        assert_signs(&open("roots").generate("root", KeyKind::EcP256).unwrap());
    });
}

#[test]
fn unusable_keys_are_rejected_with_a_reason() {
    run_isolated(&["roots"], "", |directory| {
        pkcs11_tool("roots", &["--keypairgen", "--key-type", "EC:prime256v1", "--label", "twin", "--id", "01"]);
        pkcs11_tool("roots", &["--keypairgen", "--key-type", "EC:prime256v1", "--label", "twin", "--id", "02"]);
        pkcs11_tool("roots", &["--keypairgen", "--key-type", "EC:secp521r1", "--label", "large", "--id", "03"]);
        pkcs11_tool("roots", &["--keypairgen", "--key-type", "RSA:1024", "--label", "small", "--id", "04"]);

        let hsm = open("roots");
        let found = |label| hsm.find(label).unwrap_err().to_string();
        assert!(found("twin").starts_with("2 private keys in the HSM token `roots` have the label `twin`"));
        assert!(found("large").contains("public key algorithm 1.2.840.10045.2.1 with parameter 1.3.132.0.35"));
        assert!(found("small").contains("an RSA key with 1024 bits is not accepted"));

        let taken = hsm.generate("twin", KeyKind::EcP256).unwrap_err().to_string();
        assert!(taken.starts_with("the HSM token `roots` already has a key with the label `twin`"), "{taken}");
        let (_, _, absent) = key_files(directory, "absent", &P256);
        let error = hsm.find_by_public_key(&absent).unwrap_err().to_string();
        let start =
            format!("the HSM token `roots` has no private key that matches the ec-p256 public key {}", absent.id);
        assert!(error.starts_with(&start), "{error}");
    });
}

#[test]
fn signing_falls_back_to_digests_and_a_missing_mechanism_is_reported() {
    let without = "slots.mechanisms = -CKM_SHA256_RSA_PKCS,CKM_EC_EDWARDS_KEY_PAIR_GEN";
    run_isolated(&["roots"], without, |_| {
        let hsm = open("roots");
        assert_signs(&hsm.generate("rsa", KeyKind::Rsa2048).unwrap());
        let error = hsm.generate("edwards", KeyKind::Ed25519).unwrap_err().to_string();
        let start = "the HSM token `roots` cannot generate ed25519 keys: it has none of the mechanisms \
                     CKM_EC_EDWARDS_KEY_PAIR_GEN";
        assert!(error.starts_with(start), "{error}");
    });
}

/// Ends every session and login, as a restart of the HSM does.
fn restart_module() {
    let module = Pkcs11::new(MODULE).unwrap();
    module.clone().finalize().unwrap();
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).unwrap();
}

#[test]
fn signing_recovers_after_losing_the_session_or_token() {
    run_isolated(&["roots"], "", |directory| {
        let key = open("roots").generate("root", KeyKind::EcP256).unwrap();
        restart_module();
        assert_signs(&key);

        let tokens = directory.join("tokens");
        let moved = directory.join("away");
        fs::rename(&tokens, &moved).unwrap();
        fs::create_dir(&tokens).unwrap();
        restart_module();
        let error = key.sign(b"message").unwrap_err();
        assert_eq!(error.id, key.public_key().id);
        assert!(error.reason.contains("has no token with the label `roots` (available tokens: none)"), "{error}");

        fs::remove_dir(&tokens).unwrap();
        fs::rename(&moved, &tokens).unwrap();
        restart_module();
        assert_signs(&key);
    });
}

#[test]
fn hsm_recovers_from_an_outage_without_a_process_restart() {
    run_isolated(&["roots"], "", |directory| {
        let public = open("roots").generate("root", KeyKind::EcP256).unwrap().public_key().clone();

        let tokens = directory.join("tokens");
        let moved = directory.join("away");
        fs::rename(&tokens, &moved).unwrap();
        for _ in 0..3 {
            let sign = Hsm::open(&token_config("roots")).and_then(|hsm| hsm.find_by_public_key(&public));
            assert!(sign.is_err(), "{sign:?}");
        }

        fs::rename(&moved, &tokens).unwrap();
        // The first call may find out that the module no longer works.
        drop(Hsm::open(&token_config("roots")).and_then(|hsm| hsm.find_by_public_key(&public)));
        assert_signs(&open("roots").find_by_public_key(&public).unwrap());
    });
}

#[test]
fn stale_pin_is_tried_once_until_the_new_pin_is_supplied() {
    run_isolated(&["roots"], "", |_| {
        let key = open("roots").generate("root", KeyKind::EcP256).unwrap();
        pkcs11_tool("roots", &["--change-pin", "--new-pin", "577215"]);
        restart_module();

        let refused = [key.sign(b"message").unwrap_err().reason, key.sign(b"message").unwrap_err().reason];
        assert_eq!(refused[0], HsmError::WrongPin { token: "roots".into() }.to_string());
        assert_eq!(refused[1], HsmError::PinRefusedBefore { token: "roots".into() }.to_string());

        Hsm::open(&with_pin("roots", "577215")).unwrap();
        assert_signs(&key);
    });
}

#[test]
fn several_threads_sign_with_several_keys_of_two_tokens() {
    run_isolated(&["one", "two"], "", |_| {
        let generate = |token, label, kind| open(token).generate(label, kind).unwrap();
        let keys = [
            generate("one", "a", KeyKind::EcP256),
            generate("one", "b", KeyKind::Ed25519),
            generate("two", "a", KeyKind::EcP384),
            generate("two", "b", KeyKind::Rsa2048),
        ];

        thread::scope(|scope| {
            for key in keys.iter().chain(&keys) {
                scope.spawn(|| (0..20).for_each(|_| assert_signs(key)));
            }
        });
    });
}

#[test]
fn keys_are_generated_and_found_with_the_restrictions_of_cloudhsm_and_yubihsm() {
    run_isolated(&["roots"], "", |directory| {
        let source = directory.join("restricted_token.c");
        let module = directory.join("restricted_token.so");
        fs::write(&source, include_str!("restricted_token.c")).unwrap();
        let wrapped = format!("-DMODULE=\"{MODULE}\"");
        run(Command::new("cc").args(["-shared", "-fPIC", &wrapped, "-o"]).args([&module, &source]).arg("-ldl"));

        let (elliptic, _, elliptic_key) = key_files(directory, "elliptic", &P384);
        import(&elliptic, "elliptic", "000a", &[]);
        let (rsa, _, rsa_key) = key_files(directory, "rsa", &RSA);
        import(&rsa, "rsa", "000b", &["--no-public-key"]);

        let hsm = Hsm::open(&HsmTokenConfig { module, ..token_config("roots") }).unwrap();
        let generated = hsm.generate("generated", KeyKind::EcP256).unwrap().public_key().clone();
        for (label, key) in [("generated", generated), ("elliptic", elliptic_key), ("rsa", rsa_key)] {
            assert_eq!(hsm.find(label).unwrap().unwrap().public_key(), &key);
            assert_signs(&hsm.find_by_public_key(&key).unwrap());
        }

        let (_, _, absent) = key_files(directory, "absent", &P256);
        assert!(matches!(hsm.find_by_public_key(&absent), Err(HsmError::NoKey { .. })));
    });
}
