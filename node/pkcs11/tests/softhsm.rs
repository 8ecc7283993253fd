//! Keys in SoftHSM's tokens. The module reads SOFTHSM2_CONF once a process, and PKCS#11's state is the process's: so
//! each test runs in a process of its own, with a directory and tokens of its own.

#![expect(clippy::unwrap_used, reason = "what tests share is a test's too: a panic here is a test's failure")]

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
    key::{Der, KeyKind, PublicKey, Signer},
    leaf::{LeafIssuer, LeafProfile},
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
/// Set where a test runs in the process that was started for it.
const DIRECTORY: &str = "CARRACK_SOFTHSM_TEST_DIRECTORY";

/// Runs `test` in a process of its own, with these tokens and lines of SoftHSM's configuration.
fn alone<T: Fn(&Path)>(tokens: &[&str], configuration: &str, test: T) {
    if let Some(directory) = env::var_os(DIRECTORY) {
        return test(Path::new(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    let (stored, file) = (directory.path().join("tokens"), directory.path().join("softhsm2.conf"));
    fs::create_dir(&stored).unwrap();
    let lines = format!("directories.tokendir = {}\nlog.level = ERROR\n{configuration}\n", stored.display());
    fs::write(&file, lines).unwrap();
    for label in tokens {
        let init = ["--init-token", "--free", "--label", label, "--so-pin", "31415926", "--pin", PIN];
        run(Command::new("softhsm2-util").args(init).env("SOFTHSM2_CONF", &file));
    }
    // A closure is named after the function around it: `softhsm::the_test::{{closure}}`.
    let name = any::type_name::<T>().split("::").nth(1).expect("a test passes a closure of its own");
    let shown = run(Command::new(env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env("SOFTHSM2_CONF", &file)
        .env(DIRECTORY, directory.path()));
    assert!(shown.contains("1 passed"), "{shown}");
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let shown = [output.stdout, output.stderr].concat();
    let shown = String::from_utf8_lossy(&shown).into_owned();
    assert!(output.status.success(), "{command:?}: {}\n{shown}", output.status);
    shown
}

/// What the owner of an HSM does with another program.
fn pkcs11_tool(token: &str, arguments: &[&str]) -> String {
    let login = ["--module", MODULE, "--token-label", token, "--login", "--pin", PIN];
    run(Command::new("pkcs11-tool").args(login).args(arguments))
}

fn place(token: &str) -> HsmTokenConfig {
    HsmTokenConfig { module: MODULE.into(), token: token.into(), pin: PIN.to_owned().into() }
}

fn with_pin(token: &str, pin: &str) -> HsmTokenConfig {
    HsmTokenConfig { pin: pin.to_owned().into(), ..place(token) }
}

fn open(token: &str) -> Hsm {
    Hsm::open(&place(token)).unwrap()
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

/// A key of an HSM signs as its public key verifies: the request of a CA is verified with the algorithm of the key's
/// kind.
fn assert_signs(key: &HsmKey) {
    let csr = build_csr(key, &RequestedName::Issuer(&trust_domain())).unwrap();
    let csr = VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    assert_eq!(csr.public_key(), key.public_key());
}

#[test]
fn each_kind_of_key_is_made_found_again_and_signs() {
    alone(&["roots"], "", |_| {
        for kind in KeyKind::CLASSICAL {
            let label = format!("the {kind} key");
            assert!(open("roots").find(&label).unwrap().is_none());
            let made = open("roots").generate(&label, kind).unwrap();
            assert_eq!(made.public_key().kind, kind);
            assert_signs(&made);
            let public = made.public_key().clone();
            drop(made);
            for found in
                [open("roots").find(&label).unwrap().unwrap(), open("roots").find_by_public_key(&public).unwrap()]
            {
                assert_eq!(found.public_key(), &public);
                assert_signs(&found);
            }
            // Another program sees the pair, and that nobody gets the private half.
            let id = public.id.to_string().replace(':', "");
            let listed = pkcs11_tool("roots", &["--list-objects", "--id", &id]);
            assert_eq!(listed.matches(&label).count(), 2, "{listed}");
            assert!(listed.contains("Usage:      sign\n"), "{listed}");
            assert!(listed.contains("Access:     sensitive, always sensitive, never extractable, local"), "{listed}");
        }
    });
}

/// A leaf under an issuer under a root, all with keys in HSMs, for those who know only the former root.
#[test]
fn roots_in_two_tokens_sign_an_issuer_and_a_bridge_that_others_verify() {
    alone(&["old", "new"], "", |directory| {
        let make = |token, label, kind| Arc::new(open(token).generate(label, kind).unwrap());
        let (old_key, new_key) = (make("old", "root", KeyKind::EcP384), make("new", "root", KeyKind::Rsa3072));
        assert_ne!(old_key.public_key(), new_key.public_key());
        let (old, new) = (root_of(&*old_key), root_of(&*new_key));
        let (old_ca, new_ca) = (authority(&old, old_key), authority(&new, new_key));
        let domain = trust_domain();
        let bridge = CrossCertProfile { new_root: &new.facts, trust_domain: &domain, serial: serial(3), now: NOW };
        let bridge = sign_cross_cert(&old_ca, &bridge).unwrap();
        let issuer_key = make("new", "issuer", KeyKind::EcP256);
        let issuer = issuer_of(&new_ca, &*issuer_key);
        let leaf = leaf_of(&new, &issuer, issuer_key, &open("old").generate("leaf", KeyKind::EcP256).unwrap());

        let between = [issuer.der.as_bytes(), bridge.der.as_bytes()];
        let named = verify_chain(leaf.der.as_bytes(), &between, &[old.der.as_bytes()], NOW, Usage::Server).unwrap();
        assert_eq!(named.to_string(), "spiffe://example.org/ns/default/dc/dc1/svc/web");

        let file = |name: &str, certificates: &[&Der]| {
            let path = directory.join(name);
            fs::write(&path, pem::encode_certificates(certificates.iter().copied())).unwrap();
            path
        };
        let (anchor, untrusted) = (file("old.pem", &[&old.der]), file("between.pem", &[&issuer.der, &bridge.der]));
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
    let (trust_domain, datacenter, server) = (&trust_domain(), &name("dc1"), &name("a"));
    let (serial, ttl) = (serial(2), DAY * 365);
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

/// Makes a key pair in files, as an HSM's owner has it before the import: PKCS#8, and the public key in DER.
fn key_files(directory: &Path, name: &str, options: &[&str]) -> (PathBuf, PathBuf, PublicKey) {
    let (private, public) = (directory.join(format!("{name}.pem")), directory.join(format!("{name}.der")));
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
fn keys_that_other_programs_brought_are_found_by_their_public_keys_and_labels() {
    alone(&["roots"], "", |directory| {
        let (elliptic, _, elliptic_key) = key_files(directory, "elliptic", &P384);
        import(&elliptic, "elliptic", "0a", &[]);
        let (rsa, _, rsa_key) = key_files(directory, "rsa", &RSA);
        import(&rsa, "rsa", "0b", &["--no-public-key"]);
        // One without CKA_ID, whose halves share a label only.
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
    alone(&["roots"], "", |directory| {
        let (private, _, key) = key_files(directory, "own", &P256);
        import(&private, "alone", &key.id.to_string().replace(':', ""), &["--no-public-key"]);
        let (_, foreign, _) = key_files(directory, "foreign", &P256);
        let (file, id) = (foreign.to_str().unwrap(), key.id.to_string().replace(':', ""));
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
fn a_place_that_is_no_hsm_says_what_there_is() {
    alone(&["roots", "spare", "twin", "twin"], "", |directory| {
        let error = |place: &HsmTokenConfig| Hsm::open(place).unwrap_err().to_string();
        let with_module = |module: PathBuf| error(&HsmTokenConfig { module, ..place("roots") });
        let missing = with_module(directory.join("missing.so"));
        assert!(missing.contains("missing.so cannot be read: No such file or directory"), "{missing}");
        let text = directory.join("text.so");
        fs::write(&text, "no library").unwrap();
        assert!(with_module(text).contains("text.so cannot be loaded as a PKCS#11 module on this server: "));
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let library = maps.split_whitespace().find(|word| word.ends_with("/libc.so.6")).unwrap();
        let library = with_module(library.into());
        assert!(library.contains("libc.so.6 cannot be loaded as a PKCS#11 module on this server: "), "{library}");

        let unknown = error(&place("root"));
        assert!(unknown.contains("has no token with the label `root` (available tokens: "), "{unknown}");
        assert!(unknown.contains("`roots`") && unknown.contains("`spare`"), "{unknown}");
        let twins = error(&place("twin"));
        assert!(twins.starts_with("2 tokens of the PKCS#11 module "), "{twins}");
    });
}

#[test]
fn a_wrong_pin_is_tried_once_and_the_right_one_still_opens() {
    alone(&["roots"], "", |_| {
        let wrong = with_pin("roots", "161803");
        let errors = [Hsm::open(&wrong).unwrap_err(), Hsm::open(&wrong).unwrap_err()];
        assert_eq!(errors[0], HsmError::WrongPin { token: "roots".into() });
        assert_eq!(errors[1], HsmError::PinRefusedBefore { token: "roots".into() });
        assert!(errors.iter().all(|error| !format!("{error} {error:?}").contains("161803")));

        let key = open("roots").generate("root", KeyKind::EcP256).unwrap();
        // A login that others have does not let a wrong PIN pass, and outlives it.
        assert!(matches!(Hsm::open(&with_pin("roots", "1618033")), Err(HsmError::WrongPin { .. })));
        assert!(matches!(Hsm::open(&wrong), Err(HsmError::PinRefusedBefore { .. })));
        assert_signs(&key);
    });
}

#[test]
fn a_malformed_pin_costs_no_login_attempt() {
    alone(&["roots"], "", |_| {
        for pin in ["", "271828\n271828", "\u{feff}271828", "271828\0", "271", &"2".repeat(256)] {
            let error = Hsm::open(&with_pin("roots", pin)).unwrap_err();
            assert!(matches!(error, HsmError::MalformedPin { .. }), "{pin:?}: {error}");
            assert!(!format!("{error} {error:?}").contains("271"));
        }
        assert_signs(&open("roots").generate("root", KeyKind::EcP256).unwrap());
    });
}

/// PKCS#11 counts a login for the whole process, and does not look at the PIN of the next one.
#[test]
fn a_login_that_the_process_made_before_lets_no_wrong_pin_pass() {
    alone(&["roots", "spare"], "", |_| {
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
fn keys_that_cannot_be_used_say_why() {
    alone(&["roots"], "", |directory| {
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
fn a_token_that_only_signs_digests_is_given_digests_and_a_missing_mechanism_is_named() {
    let without = "slots.mechanisms = -CKM_SHA256_RSA_PKCS,CKM_EC_EDWARDS_KEY_PAIR_GEN";
    alone(&["roots"], without, |_| {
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
fn a_key_signs_again_after_its_session_ended_and_its_token_came_back() {
    alone(&["roots"], "", |directory| {
        let key = open("roots").generate("root", KeyKind::EcP256).unwrap();
        restart_module();
        assert_signs(&key);

        let (tokens, away) = (directory.join("tokens"), directory.join("away"));
        fs::rename(&tokens, &away).unwrap();
        fs::create_dir(&tokens).unwrap();
        restart_module();
        let error = key.sign(b"message").unwrap_err();
        assert_eq!(error.id, key.public_key().id);
        assert!(error.reason.contains("has no token with the label `roots` (available tokens: none)"), "{error}");
        fs::remove_dir(&tokens).unwrap();
        fs::rename(&away, &tokens).unwrap();
        restart_module();
        assert_signs(&key);
    });
}

#[test]
fn an_hsm_that_was_away_is_found_again_without_a_restart_of_the_process() {
    alone(&["roots"], "", |directory| {
        let public = open("roots").generate("root", KeyKind::EcP256).unwrap().public_key().clone();
        let (here, away) = (directory.join("tokens"), directory.join("away"));
        fs::rename(&here, &away).unwrap();
        for _ in 0..3 {
            let sign = Hsm::open(&place("roots")).and_then(|hsm| hsm.find_by_public_key(&public));
            assert!(sign.is_err(), "{sign:?}");
        }
        fs::rename(&away, &here).unwrap();
        // The first call may find out that the module no longer works.
        drop(Hsm::open(&place("roots")).and_then(|hsm| hsm.find_by_public_key(&public)));
        assert_signs(&open("roots").find_by_public_key(&public).unwrap());
    });
}

#[test]
fn a_pin_that_was_changed_is_asked_for_and_not_guessed() {
    alone(&["roots"], "", |_| {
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
    alone(&["one", "two"], "", |_| {
        let make = |token, label, kind| open(token).generate(label, kind).unwrap();
        let keys = [
            make("one", "a", KeyKind::EcP256),
            make("one", "b", KeyKind::Ed25519),
            make("two", "a", KeyKind::EcP384),
            make("two", "b", KeyKind::Rsa2048),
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
    alone(&["roots"], "", |directory| {
        let (source, module) = (directory.join("restricted_token.c"), directory.join("restricted_token.so"));
        fs::write(&source, include_str!("restricted_token.c")).unwrap();
        let wrapped = format!("-DMODULE=\"{MODULE}\"");
        run(Command::new("cc").args(["-shared", "-fPIC", &wrapped, "-o"]).args([&module, &source]).arg("-ldl"));
        let (elliptic, _, elliptic_key) = key_files(directory, "elliptic", &P384);
        import(&elliptic, "elliptic", "000a", &[]);
        let (rsa, _, rsa_key) = key_files(directory, "rsa", &RSA);
        import(&rsa, "rsa", "000b", &["--no-public-key"]);

        let hsm = Hsm::open(&HsmTokenConfig { module, ..place("roots") }).unwrap();
        let generated = hsm.generate("generated", KeyKind::EcP256).unwrap().public_key().clone();
        for (label, key) in [("generated", generated), ("elliptic", elliptic_key), ("rsa", rsa_key)] {
            assert_eq!(hsm.find(label).unwrap().unwrap().public_key(), &key);
            assert_signs(&hsm.find_by_public_key(&key).unwrap());
        }
        let (_, _, absent) = key_files(directory, "absent", &P256);
        assert!(matches!(hsm.find_by_public_key(&absent), Err(HsmError::NoKey { .. })));
    });
}
