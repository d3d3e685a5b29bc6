//! TLS and access control, with the real binary.

mod audit;
mod certificates;
mod closed;
mod consul;
mod departures;
mod issuing;
mod library;
mod past;
mod prefixes;
mod rotation;
mod routes;
mod upkeep;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

use crate::support::command::run;
use crate::support::files::Folder;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, until};

const MODES: [&str; 2] = ["quorum", "raft"];

/// Three nodes, and a directory with `ca.pem`, `node.pem`, `client.pem` and `tokens`.
struct Secured {
    cluster: Cluster,
    /// An admin.
    root: Caller,
    /// Dropped after the nodes.
    folder: Folder,
}

impl Secured {
    /// Not started, and with none of the files in use.
    fn new(mode: &str, settings: &[(&str, &str)]) -> Secured {
        let folder = Folder::new();
        let cluster = match mode {
            "raft" => Cluster::members(3, folder.path(), settings),
            _ => Cluster::with_disks(2, 1, folder.path(), settings),
        };
        let mut secured = Secured { cluster, root: Caller::default(), folder };
        secured.command(&["certs", "--dir", &secured.path(""), "node", "--client", "client"]);
        secured.root = secured.caller("root", "admin", &[]);
        for (nth, node) in secured.cluster.nodes.iter_mut().enumerate() {
            node.set("NODE_ID", &format!("n{nth}"));
        }
        secured
    }

    /// With TLS everywhere and tokens, not started.
    fn configured(mode: &str, settings: &[(&str, &str)]) -> Secured {
        let mut secured = Secured::new(mode, settings);
        (0..3).for_each(|nth| secured.use_files(nth, &[PEER_FILES, CLIENT_FILES, TOKEN_FILE].concat()));
        secured
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_string_lossy().into_owned()
    }

    fn use_files(&mut self, nth: usize, files: &[(&str, &str)]) {
        for (setting, file) in files {
            let path = self.path(file);
            self.cluster.nodes[nth].set(setting, &path);
        }
    }

    fn node(&self, nth: usize) -> &Process {
        &self.cluster.nodes[nth]
    }

    fn start(&mut self) {
        self.cluster.nodes.iter_mut().for_each(Process::start);
        self.wait_whole(&self.root);
    }

    /// Waits until every node says that writes work and all are up. Returns the leader.
    fn wait_whole(&self, caller: &Caller) -> usize {
        until("the cluster is whole", || {
            let mut leader = Err("no leader".to_owned());
            for nth in 0..3 {
                let health = caller.try_json(self.node(nth), "/health")?;
                let followers = health["followers"].as_array().map_or(0, Vec::len);
                if health["writes"]["state"] != "working"
                    || health["role"] == "learner"
                    || health["status"] != "healthy"
                {
                    return Err(health.to_string());
                }
                leader = if health["role"] == "leader" && followers == 2 { Ok(nth) } else { leader };
            }
            leader
        })
    }

    /// Runs a command that succeeds, and returns what it prints.
    fn command(&self, args: &[&str]) -> String {
        let (code, stdout, stderr) = run(args, &[("AUTH_FILE", &self.path("tokens"))]);
        assert_eq!(code, 0, "{args:?}: {stderr}");
        stdout
    }

    /// A client with a new token.
    fn caller(&self, name: &str, role: &str, prefixes: &[&str]) -> Caller {
        let mut args = vec!["token", "new", "--name", name, "--role", role];
        args.extend(prefixes.iter().flat_map(|prefix| ["--prefix", prefix]));
        let token = self.command(&args).trim_end().to_owned();
        Caller { tls: Some(tls(self.folder.path(), None, false)), token: Some(token) }
    }
}

const PEER_FILES: &[(&str, &str)] =
    &[("PEER_TLS_CERT", "node.pem"), ("PEER_TLS_KEY", "node.key"), ("PEER_TLS_CA", "ca.pem")];
const CLIENT_FILES: &[(&str, &str)] = &[("TLS_CERT", "node.pem"), ("TLS_KEY", "node.key")];
const TOKEN_FILE: &[(&str, &str)] = &[("AUTH_FILE", "tokens")];

/// Trusts `ca.pem` of the directory, and shows the certificate at the path `own`, which has no extension.
fn tls(directory: &Path, own: Option<&str>, is_peer: bool) -> Arc<ClientConfig> {
    let certificates = |path| CertificateDer::pem_file_iter(path).unwrap().map(Result::unwrap);
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(directory.join("ca.pem")));
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
    let mut config = match own.map(|own| directory.join(own)) {
        Some(own) => {
            let key = PrivateKeyDer::from_pem_file(own.with_extension("key")).unwrap();
            builder.with_client_auth_cert(certificates(own.with_extension("pem")).collect(), key).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols.extend(is_peer.then(|| b"quorate-peer".to_vec()));
    Arc::new(config)
}

/// A client that makes a connection for each request.
#[derive(Clone, Default)]
struct Caller {
    tls: Option<Arc<ClientConfig>>,
    token: Option<String>,
}

type Rest = BufReader<Box<dyn Read + Send>>;

impl Caller {
    fn with_token(&self, token: Option<&str>) -> Caller {
        Caller { tls: self.tls.clone(), token: token.map(str::to_owned) }
    }

    /// `request` is the method and the target, and perhaps lines of headers. Returns the response unread.
    fn send(&self, mut socket: TcpStream, request: &str, body: &str) -> io::Result<Rest> {
        let (line, headers) =
            request.split_once('\n').map_or((request, String::new()), |(a, b)| (a, format!("{b}\r\n")));
        let token =
            self.token.as_ref().map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
        // In HTTP/1.0 a body has no chunks.
        let text = format!(
            "{line} HTTP/1.0\r\n{headers}{token}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let addr = socket.peer_addr()?;
        socket.set_read_timeout(Some(TIME_LIMIT))?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn Read + Send> = match self.tls.clone() {
            None => socket.write_all(text.as_bytes()).map(|()| Box::new(socket))?,
            Some(config) => {
                let mut stream =
                    StreamOwned::new(ClientConnection::new(config, addr.ip().into()).unwrap(), socket);
                stream.write_all(text.as_bytes()).map(|()| Box::new(stream))?
            }
        };
        Ok(BufReader::new(stream))
    }

    /// Returns the status, and the body unread.
    fn open(&self, addr: SocketAddr, request: &str, body: &str) -> io::Result<(u16, Rest)> {
        let (mut rest, mut head) = (self.send(TcpStream::connect(addr)?, request, body)?, String::new());
        while !head.ends_with("\r\n\r\n") {
            if rest.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok((head[9..12].parse().unwrap(), rest))
    }

    fn try_ask(&self, addr: SocketAddr, request: &str, body: &str) -> io::Result<(u16, String)> {
        let (status, rest) = self.open(addr, request, body)?;
        Ok((status, io::read_to_string(rest)?))
    }

    fn ask(&self, node: &Process, request: &str, body: &str) -> (u16, String) {
        self.try_ask(node.addr(), request, body).unwrap()
    }

    /// The body of a request that succeeds.
    fn done(&self, node: &Process, request: &str, body: &str) -> Value {
        let (status, text) = self.ask(node, request, body);
        assert_eq!(status, 200, "{request}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    fn try_json(&self, node: &Process, target: &str) -> Result<Value, String> {
        match self.try_ask(node.addr(), &format!("GET {target}"), "") {
            Ok((200, text)) => Ok(serde_json::from_str(&text).unwrap()),
            other => Err(format!("{other:?}")),
        }
    }
}

/// Reads a stream until it has had all of these texts.
fn read_until(rest: &mut Rest, wanted: &[&str]) -> String {
    let (mut text, deadline) = (String::new(), std::time::Instant::now() + TIME_LIMIT);
    while !wanted.iter().all(|part| text.contains(part)) {
        assert!(
            rest.read_line(&mut text).unwrap() > 0 && std::time::Instant::now() < deadline,
            "no {wanted:?} in {text}"
        );
    }
    text
}
