//! A raw TCP client, for requests that a well-behaved client would never send.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// Read and write timeout. It exceeds every timeout that a server applies to slow clients.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A TCP connection on which a test writes arbitrary bytes.
pub struct Raw(TcpStream);

impl Raw {
    /// Connects to `address`.
    ///
    /// # Panics
    /// Panics if the connection fails.
    pub fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
        stream.set_read_timeout(Some(TIMEOUT)).expect("failed to set the timeout");
        stream.set_write_timeout(Some(TIMEOUT)).expect("failed to set the timeout");
        Self(stream)
    }

    /// Writes `bytes`. Errors are ignored, because the peer may close the connection early.
    pub fn write(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        // Ignore a write error, because the caller checks the peer's response afterwards.
        let _ = self.0.write_all(bytes.as_ref());
        self
    }

    /// Shuts down the write half of the connection.
    pub fn finish(&mut self) -> &mut Self {
        let _ = self.0.shutdown(std::net::Shutdown::Write);
        self
    }

    /// Reads text until the peer closes the connection.
    ///
    /// # Panics
    /// Panics if the peer does not close the connection before the timeout.
    pub fn read_to_end(&mut self) -> String {
        String::from_utf8_lossy(&self.read_bytes_to_end()).into_owned()
    }

    /// Reads bytes until the peer closes the connection.
    ///
    /// # Panics
    /// Panics if the peer does not close the connection before the timeout.
    pub fn read_bytes_to_end(&mut self) -> Vec<u8> {
        let mut read = Vec::new();
        match self.0.read_to_end(&mut read) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("the peer did not close the connection; it sent {:?}", String::from_utf8_lossy(&read))
            }
            // A TCP reset also counts as the peer closing the connection.
            Ok(_) | Err(_) => read,
        }
    }
}

/// Sends one HTTP/1.1 request. `line` is the method and the target. Returns the status code and the whole response.
///
/// # Panics
/// Panics if the response is not HTTP.
pub fn send_request(address: SocketAddr, line: &str, headers: &[(&str, &str)], body: &[u8]) -> (u16, String) {
    let mut head = format!("{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }

    let response = Raw::connect(address).write(head).write("\r\n").write(body).read_to_end();
    (status(&response), response)
}

/// Parses the status code of a raw HTTP response.
///
/// # Panics
/// Panics if the response is not HTTP/1.1.
pub fn status(response: &str) -> u16 {
    let status =
        response.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)).and_then(|status| status.parse().ok());
    status.unwrap_or_else(|| panic!("not an HTTP response: {response:?}"))
}
