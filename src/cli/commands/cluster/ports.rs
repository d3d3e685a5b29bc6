//! Ports for a cluster on loopback. They are free when they are found; another process may still take them.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

/// The ports that the nodes of a cluster listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ports {
    /// Any that are free.
    Any,
    /// This one and the next ones.
    From(u16),
    /// These, which the members had before, and any for further members.
    Held(Vec<u16>),
}

impl Ports {
    /// Finds `count` ports that are free now. The error names the first that is not.
    pub(super) fn find(&self, count: usize) -> Result<Vec<u16>, String> {
        match self {
            Ports::Any => any(count),
            Ports::From(base) => from_base(*base, count),
            Ports::Held(held) => {
                check_free(held)?;
                let further = any(count.saturating_sub(held.len()))?;
                Ok(held.iter().copied().chain(further).take(count).collect())
            }
        }
    }
}

/// `base`, `base + 1`, …, all of them free now.
fn from_base(base: u16, count: usize) -> Result<Vec<u16>, String> {
    let ports: Vec<u16> = (base..=u16::MAX).take(count).collect();
    if ports.len() < count {
        return Err(format!("{count} ports from {base} on go beyond {}", u16::MAX));
    }
    check_free(&ports)?;
    Ok(ports)
}

fn check_free(ports: &[u16]) -> Result<(), String> {
    for port in ports {
        TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).map_err(|error| match error.kind() {
            ErrorKind::AddrInUse => format!("port {port} is already in use: choose others with --base-port"),
            _ => format!("port {port} cannot be used: {error}"),
        })?;
    }
    Ok(())
}

/// Ports of the system's choice. All are held until the last is found, so that they differ.
fn any(count: usize) -> Result<Vec<u16>, String> {
    let listeners: Result<Vec<TcpListener>, std::io::Error> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect();
    listeners
        .and_then(|all| all.iter().map(|listener| listener.local_addr().map(|addr| addr.port())).collect())
        .map_err(|error| format!("the system has no free ports: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_differ_and_a_taken_one_is_named() {
        let mut ports = any(6).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 6);

        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = from_base(port, 1).unwrap_err();
        assert!(error.contains(&port.to_string()), "{error}");
        assert!(from_base(65_535, 2).is_err());
        assert_eq!(Ports::Held(vec![port]).find(2), Err(error));
        drop(taken);
        let found = Ports::Held(vec![port]).find(2).unwrap();
        assert!(found[0] == port && found[1] != port, "{found:?}");
    }
}
