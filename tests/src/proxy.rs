//! One real proxy of a service, and the program behind it.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Child,
    sync::Arc,
    thread,
    time::Duration,
};

use rustls::{client::danger::ServerCertVerifier, crypto::aws_lc_rs::default_provider};

use crate::{command::Carrack, tls, wait};

/// How long an answer may take: a connection that is refused ends at once.
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);

/// A `carrack proxy` that is killed when the test lets go of it.
pub struct Proxy {
    child: Child,
    log: PathBuf,
}

impl Proxy {
    /// Starts it at an agent's socket.
    ///
    /// # Panics
    /// Panics if it cannot be started.
    #[track_caller]
    pub fn start(name: &str, socket: &Path, arguments: &[&str]) -> Self {
        let log = socket.with_file_name(format!("{name}.log"));
        let file = File::create(&log).expect("a log file can be made");
        let errors = file.try_clone().expect("a file can be shared");
        let mut command = Carrack::new([&["proxy", "--service", name], arguments].concat()).into_command();
        command.env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", socket.display())).stdout(file).stderr(errors);
        Self { child: command.spawn().expect("the carrack binary can be started"), log }
    }

    /// The process's id.
    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until its log contains `text`.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait::until(text, || wait::holds(self.log().contains(text), || self.log()));
    }

    /// What it has printed.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // A process that has ended already needs no signal.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Serves a program that repeats each line, until the test's process ends.
///
/// # Panics
/// Panics if there is no free port.
pub fn repeating_program() -> SocketAddr {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("there is a free port");
    let address = listener.local_addr().expect("it has an address");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || repeat(&stream));
        }
    });
    address
}

fn repeat(mut stream: &TcpStream) {
    let mut lines = BufReader::new(stream);
    let mut line = String::new();
    while lines.read_line(&mut line).is_ok_and(|read| read > 0) && stream.write_all(line.as_bytes()).is_ok() {
        line.clear();
    }
}

/// A verifier for test clients that accepts any server certificate.
pub fn any_server_verifier() -> Arc<dyn ServerCertVerifier> {
    tls::verifier(Arc::new(default_provider()), None)
}

/// A connection to the program, through whatever stands in between.
pub struct Talk {
    lines: BufReader<TcpStream>,
}

impl Talk {
    /// Connects, and says something.
    pub fn begin(address: SocketAddr) -> Result<Self, String> {
        let text = |error: std::io::Error| error.to_string();
        let stream = TcpStream::connect(address).map_err(text)?;
        stream.set_read_timeout(Some(ANSWERED_WITHIN)).map_err(text)?;
        let mut talk = Self { lines: BufReader::new(stream) };
        talk.say("hello").map(|()| talk)
    }

    /// Says something, and hears it again.
    pub fn say(&mut self, text: &str) -> Result<(), String> {
        let sent = self.lines.get_mut().write_all(format!("{text}\n").as_bytes());
        sent.map_err(|error| error.to_string())?;
        let heard = self.hear()?;
        if heard == format!("{text}\n") { Ok(()) } else { Err(format!("`{heard}` came back")) }
    }

    /// The next line; empty: the connection has ended.
    pub fn hear(&mut self) -> Result<String, String> {
        let mut heard = String::new();
        self.lines.read_line(&mut heard).map_err(|error| error.to_string())?;
        Ok(heard)
    }
}
