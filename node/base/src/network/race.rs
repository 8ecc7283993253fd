//! Connects to one of several addresses, as in Happy Eyeballs (RFC 8305). An address that drops packets delays the next
//! one only briefly, so it cannot use up the caller's timeout.

use std::{io, net::SocketAddr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

/// The next address is tried after this delay, while the previous attempts continue (RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of addresses that are tried, and therefore of concurrent attempts.
const ADDRESSES_MAX: usize = 32;

/// Returns the first connection that succeeds, or the error of the attempt that failed last. The caller sets the timeout.
pub async fn connect_to_any<T, F>(addresses: &[SocketAddr], connect: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::AddrNotAvailable, "the host name has no address");

    for address in addresses.iter().take(ADDRESSES_MAX) {
        attempts.push(connect(*address));

        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) | Err(_) => {}
        }
    }

    while let Some(result) = attempts.next().await {
        match result {
            Ok(connection) => return Ok(connection),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    const REFUSED: u16 = 0;
    const DROPPED: u16 = 60_000;

    /// Each port is the latency of its address in milliseconds. Returns the port that connected, and the total time.
    async fn race(ports: &[u16]) -> Result<(u16, u128), io::ErrorKind> {
        let addresses: Vec<_> = ports.iter().map(|port| SocketAddr::from(([192, 0, 2, 1], *port))).collect();
        let connect = |address: SocketAddr| async move {
            if address.port() == REFUSED {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            sleep(Duration::from_millis(address.port().into())).await;
            Ok(address.port())
        };

        let started = Instant::now();
        let port = connect_to_any(&addresses, connect).await.map_err(|error| error.kind())?;
        Ok((port, started.elapsed().as_millis()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_delays_the_next_one_briefly_and_a_slow_one_can_still_win() {
        assert_eq!(race(&[100, 1]).await, Ok((100, 100)));
        assert_eq!(race(&[DROPPED, REFUSED, DROPPED, 1]).await, Ok((1, 501)));
        assert_eq!(race(&[900, DROPPED, REFUSED]).await, Ok((900, 900)));

        assert_eq!(race(&[REFUSED, REFUSED]).await, Err(io::ErrorKind::ConnectionRefused));
        assert_eq!(race(&[]).await, Err(io::ErrorKind::AddrNotAvailable));
    }
}
