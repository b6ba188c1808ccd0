//! Binds listeners and sets socket options.
//!
//! Unless `socket.listen.backlog.size` is set, the backlog is up to 1024, so that clients which reconnect
//! together do not wait for a retransmission.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};

/// The maximum unsent bytes in a send buffer (`TCP_NOTSENT_LOWAT`), so that a slow reader does not fill it.
const UNSENT_BYTES: u32 = 128 * 1024;

/// Sets the options that an accepted socket does not inherit. The connection works without them.
pub(crate) fn configure(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let _ = socket.set_tcp_nodelay(true);
    // Keepalive uses the system's timers, as in Kafka, because operators tune those for their load balancers.
    let _ = socket.set_keepalive(true);
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES);
}

/// Keeps the TCP handshake from offering a larger window than an `SO_RCVBUF` of `bytes` holds, if that is positive.
pub(crate) fn limit_first_window(listener: &TcpListener, bytes: i32) -> io::Result<()> {
    let socket = SockRef::from(listener);
    match usize::try_from(bytes) {
        Ok(bytes @ 1..) if bytes < socket.recv_buffer_size()? / 2 => socket.set_recv_buffer_size(bytes),
        _ => Ok(()),
    }
}

/// Binds `host`, which is an address or a name. An empty host means all interfaces, both IPv4 and IPv6 if the
/// machine has both.
pub(crate) async fn bind(host: &str, port: u16, backlog: i32) -> io::Result<TcpListener> {
    let addresses: Vec<SocketAddr> = match host {
        "" if has_ipv6() => vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))],
        "" => vec![SocketAddr::from(([0, 0, 0, 0], port))],
        host => weir_net::host::resolve((host, port)).await?,
    };
    let mut last = io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"));
    for address in addresses {
        match bind_address(address, backlog) {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Whether a socket can listen on IPv6 here: the kernel may lack it, or have it switched off.
fn has_ipv6() -> bool {
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    Socket::new(Domain::IPV6, Type::STREAM, Some(Protocol::TCP))
        .and_then(|socket| socket.set_only_v6(false).and_then(|()| socket.bind(&any.into())))
        .is_ok()
}

fn bind_address(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        // Accept IPv4 too, regardless of the system's default, as Java does.
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_system_holds_little_for_a_peer_that_reads_nothing() {
        let listener = bind("127.0.0.1", 0, 1).await.unwrap();
        let peer = tokio::net::TcpSocket::new_v4().unwrap();
        peer.set_recv_buffer_size(4096).unwrap();
        let _peer = peer.connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        configure(&stream);
        stream.writable().await.unwrap();
        let transport = weir_net::Transport::plaintext(stream);
        let sends = std::iter::repeat_with(|| transport.try_send(&[0; 16 * 1024]).unwrap());
        let taken: usize = sends.take_while(|count| *count > 0).sum();
        assert!((1..=256 * 1024).contains(&taken), "{taken}");
    }
}
