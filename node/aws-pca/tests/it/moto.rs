//! Tests against moto, a third-party AWS emulator. It supports all of the client's operations, but has no template for
//! subordinate CAs.

use std::{
    env,
    net::{SocketAddr, TcpStream},
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::Duration,
};

use carrack_aws_pca::{KeyAlgorithm, PathLength, PrivateCa, Settings};
use tokio::net::TcpSocket;

use crate::{
    alone::{alone, is_alone},
    certificates::{Facts, csr, in_days},
};

const REQUIREMENT: &str = "moto[server]==5.2.7";
/// With `PAUSE`, allows one minute for the server to start listening.
const ATTEMPTS_MAX: u32 = 600;
const PAUSE: Duration = Duration::from_millis(100);
/// Below the ephemeral range, where another test could take the port while Python starts.
const PORTS: Range<u16> = 32_000..32_700;

/// A running server, killed on drop.
struct Moto {
    child: Child,
    url: String,
}

impl Moto {
    fn start() -> Self {
        let mut command = Command::new(installed().join("bin/moto_server"));

        // The probe does not listen: a child of another test may keep it for a moment, and would pass for moto.
        let is_free = |address: &SocketAddr| {
            TcpSocket::new_v4()
                .and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(*address)))
                .is_ok()
        };
        let address = PORTS.map(|port| SocketAddr::from(([127, 0, 0, 1], port))).find(is_free).expect("a port is free");

        command.args(["-H", "127.0.0.1", "-p", &address.port().to_string()]);
        // Keep moto from querying the instance metadata service.
        command.env("AWS_EC2_METADATA_DISABLED", "true").stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().expect("moto_server starts");

        let mut attempts = 0;
        while TcpStream::connect(address).is_err() {
            let exit_status = child.try_wait().expect("failed to poll the child");
            assert!(exit_status.is_none() && attempts < ATTEMPTS_MAX, "moto does not listen: {exit_status:?}");
            attempts += 1;
            sleep(PAUSE);
        }
        Self { child, url: format!("http://{address}") }
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A virtual environment with moto, made by the first run.
fn installed() -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("moto");
    if !directory.join("bin/moto_server").exists() {
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&directory));
        run(Command::new(directory.join("bin/pip")).args(["install", "--quiet", "--no-compile", REQUIREMENT]));
    }
    directory
}

fn run(command: &mut Command) {
    let output = command.output().expect("Python 3 with venv is required");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn moto_makes_a_root_signs_and_deletes() {
    let moto = (!is_alone()).then(Moto::start);
    let url = moto.as_ref().map_or("", |moto| moto.url.as_str());
    alone("moto::moto_makes_a_root_signs_and_deletes", &[("AWS_ENDPOINT_URL", url)], async || {
        let endpoint = Some(env::var("AWS_ENDPOINT_URL").unwrap());
        let settings = Settings { endpoint, region: Some("eu-central-1".into()), ..Settings::default() };
        let client = PrivateCa::open(&settings).await.unwrap();

        let create_root =
            async || client.create_root("r", KeyAlgorithm::Rsa2048, "a.example", in_days(100)).await.unwrap();
        let arn = create_root().await;
        assert_eq!(create_root().await, arn);
        let root = client.certificate(&arn).await.unwrap();
        assert_eq!(root.key, KeyAlgorithm::Rsa2048);
        assert!(Facts::of(&root.pem).subject.contains("O=a.example"));

        let csr = csr("issuer", "spiffe://a.example");
        let signed = client.sign(&arn, &csr, PathLength::Zero, None, in_days(9), "issuer").await.unwrap();
        assert_eq!(Facts::of(&signed).subject, "CN=issuer");

        client.delete(&arn).await.unwrap();
        let error = client.certificate(&arn).await.unwrap_err().to_string();
        assert!(error.contains("is DELETED"), "{error}");
    });
}
