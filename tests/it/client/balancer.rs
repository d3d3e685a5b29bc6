//! A load balancer that a test steers. Unlike the proxies of `support`, it passes streams on.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

use crate::support::processes::Process;

/// Requests that begin with the text go to the address. The last rule that fits counts.
type Rules = Arc<Mutex<Vec<(&'static str, SocketAddr)>>>;

/// Listens for as long as the test runs.
pub(super) struct Balancer {
    pub url: String,
    rules: Rules,
}

impl Balancer {
    pub(super) fn before(node: &Process) -> Balancer {
        Balancer::dropping(&[], node)
    }

    /// One that passes these headers on in neither direction.
    pub(super) fn dropping(dropped: &'static [&str], node: &Process) -> Balancer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let rules = Arc::new(Mutex::new(vec![("", node.addr())]));
        let balancer =
            Balancer { url: format!("http://{}", listener.local_addr().unwrap()), rules: rules.clone() };
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let rules = rules.clone();
                thread::spawn(move || forward(&client, &rules, dropped));
            }
        });
        balancer
    }

    /// From now on, requests that begin with `start` go to this node.
    pub(super) fn route(&self, start: &'static str, node: &Process) {
        self.rules.lock().push((start, node.addr()));
    }
}

fn read_headers(reader: &mut impl BufRead, dropped: &[&str]) -> io::Result<String> {
    let mut headers = String::new();
    while reader.read_line(&mut headers)? > "\r\n".len() {}
    let is_kept = |line: &&str| !dropped.iter().any(|name| line.starts_with(name));
    Ok(headers.split_inclusive('\n').filter(is_kept).collect())
}

/// Serves one request.
fn forward(mut client: &TcpStream, rules: &Rules, dropped: &[&str]) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let headers = read_headers(&mut reader, dropped)?;
    let length = headers.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;

    let (_, addr) = *rules.lock().iter().rfind(|(start, _)| headers.starts_with(start)).unwrap();
    let mut node = TcpStream::connect(addr)?;
    let headers = format!("{}\r\nconnection: close\r\n\r\n", headers.trim_end());
    node.write_all(&[headers.as_bytes(), &body].concat())?;

    let mut response = BufReader::new(node);
    client.write_all(read_headers(&mut response, dropped)?.as_bytes())?;
    io::copy(&mut response, &mut client)?;
    client.shutdown(Shutdown::Write)
}
