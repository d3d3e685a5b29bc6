//! Asks the kernel whether the other end of a TCP connection still acknowledges what is sent to it.
//!
//! It uses sock_diag(7), as `ss` does, because socket2, rustix and nix have no safe call for `TCP_INFO`.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const INET_DIAG_INFO: u16 = 2;

/// An `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The attributes of a response follow an `nlmsghdr` and an `inet_diag_msg`.
const ATTRIBUTES_AT: usize = 88;
/// The offset of `tcpi_last_ack_recv` in a `tcp_info`.
const LAST_ACK_AT: usize = 56;

/// What has happened since the last acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    pub time: Duration,
    /// Retransmissions or probes.
    pub attempts: u8,
}

impl Silence {
    /// That of the connection between these addresses. It does not block.
    pub(crate) fn of(local: SocketAddr, peer: SocketAddr) -> io::Result<Silence> {
        let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
        let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), protocol)?;
        kernel.send(&request(local, peer))?;
        let mut response = [0; 2048];
        let length = kernel.read(&mut response)?;
        parse(&response[..length])
            .ok_or_else(|| io::Error::other("the connection has ended, or the kernel lacks tcp_diag"))
    }
}

fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let ip = |address: SocketAddr| match address {
        SocketAddr::V4(address) => (u128::from(address.ip().to_bits()) << 96).to_be_bytes(),
        SocketAddr::V6(address) => address.ip().octets(),
    };
    let family = i32::from(Domain::for_address(local)) as u8;
    let interface = if let SocketAddr::V6(peer) = peer { peer.scope_id() } else { 0 };
    let (sequence_and_sender, all_states, no_cookie) = ([0; 8], [u8::MAX; 4], [u8::MAX; 8]);
    let fields: &[&[u8]] = &[
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &all_states,
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &ip(local),
        &ip(peer),
        &interface.to_ne_bytes(),
        &no_cookie,
    ];
    fields.concat()
}

fn parse(response: &[u8]) -> Option<Silence> {
    let u16_at = |at: usize| Some(u16::from_ne_bytes(*response.get(at..)?.first_chunk()?));
    if u16_at(4)? != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    // An attribute begins with its length and its type.
    let mut at = ATTRIBUTES_AT;
    while u16_at(at + 2)? != INET_DIAG_INFO {
        at += usize::from(u16_at(at)?).max(1).next_multiple_of(4);
    }
    let info = response.get(at + 4..)?;
    let [_, _, retransmits, probes] = *info.first_chunk::<4>()?;
    let time_ms = u32::from_ne_bytes(*info.get(LAST_ACK_AT..)?.first_chunk()?);
    Some(Silence { time: Duration::from_millis(time_ms.into()), attempts: retransmits.max(probes) })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_silence_of_an_idle_connection_grows_without_attempts() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (local, begun) = (listener.local_addr().unwrap(), Instant::now());
        let _client = TcpStream::connect(local).unwrap();
        let (_server, peer) = listener.accept().unwrap();
        // The kernel counts in ticks of up to 10 ms.
        let margin = Duration::from_millis(100);
        std::thread::sleep(margin);
        let Silence { time, attempts } = Silence::of(local, peer).unwrap();
        assert!(!time.is_zero() && time < begun.elapsed() + margin, "{time:?}");
        assert_eq!(attempts, 0);
        assert!(Silence::of(peer, peer).is_err());
    }
}
