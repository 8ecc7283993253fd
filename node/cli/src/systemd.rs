//! Reports readiness, reloads and liveness to systemd, with the datagram protocol in sd_notify(3). Without
//! `NOTIFY_SOCKET` in the environment, nothing is sent.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

use carrack_base::{log, terminal_text::single_line};

/// Reports that the process has started or reloaded, with a line for `systemctl status`.
pub fn ready(status: &str) {
    notify(&format!("READY=1\nSTATUS={}", single_line(status)));
}

/// Runs `reload`, and reports its start and end.
pub async fn reloading(reload: impl Future<Output = ()>) {
    notify("RELOADING=1");
    reload.await;
    notify("READY=1");
}

pub fn stopping() {
    notify("STOPPING=1");
}

/// Pings the watchdog from the async runtime, so that systemd restarts a process whose runtime is stuck.
pub fn start_watchdog() {
    let is_for_this_process = env::var("WATCHDOG_PID").map_or(true, |pid| pid == std::process::id().to_string());
    let timeout = env::var("WATCHDOG_USEC").ok().and_then(|text| text.parse().ok()).map(Duration::from_micros);
    let Some(timeout) = timeout.filter(|timeout| is_for_this_process && !timeout.is_zero()) else { return };

    tokio::spawn(async move {
        loop {
            notify("WATCHDOG=1");
            tokio::time::sleep(timeout / 3).await;
        }
    });
}

fn notify(message: &str) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, message) {
        log::warn!(%error, "cannot send a notification to the service manager at NOTIFY_SOCKET");
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    // A service manager that does not read must not block the runtime.
    sender.set_nonblocking(true)?;
    sender.send_to_addr(message.as_bytes(), &address(socket)?).map(drop)
}

fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
