//! A network namespace for one test, where it has privileges, all ports and further addresses.

use std::net::Ipv4Addr;
use std::process::Command;

use super::processes::text_knob;

/// Returns true in a namespace that has these addresses next to loopback. Otherwise it runs the calling test,
/// which must be ignored, in one.
pub(crate) fn has_own_network(addresses: &[Ipv4Addr]) -> bool {
    if text_knob("OWN_NETWORK").is_some() {
        return true;
    }
    let added = Vec::from_iter(addresses.iter().map(|address| format!("ip address add {address} dev lo &&")));
    let script =
        format!(r#"ip link set lo up && {} OWN_NETWORK=1 exec "$0" --ignored --exact "$1""#, added.join(" "));
    let mut again = Command::new("unshare");
    again.args(["--map-root-user", "--net", "sh", "-c", &script]).arg(std::env::current_exe().unwrap());
    let output = again.arg(std::thread::current().name().unwrap()).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(said.contains("ok. 1 passed"), "{said}");
    false
}
