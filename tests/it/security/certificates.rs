//! Certificates as openssl makes them, those that must be rejected, and handshakes that never end.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use tokio::net::TcpSocket;

use super::{CLIENT_FILES, Caller, PEER_FILES, Secured, tls};
use crate::support::command::{exit_code, quorate, run};
use crate::support::network::has_own_network;
use crate::support::processes::{Process, TIME_LIMIT, TOKEN, until};

/// `issue NAME ISSUER DAYS EXTENSIONS` signs `NAME.key`. `self` is self-signed, as most people begin.
const OPENSSL: &str = r#"
    issue() {
      openssl req -new -key $1.key -subj /CN=$1 | openssl x509 -req -CA $2.pem -CAkey $2.key -days $3 -extfile <(printf "$4") -out $1.pem
    }
    here='subjectAltName=IP:127.0.0.1'
    for name in middle sec1 expired elsewhere plain; do openssl ecparam -name prime256v1 -genkey -out $name.key; done
    openssl req -x509 -newkey rsa:2048 -nodes -keyout self.key -out self.pem -subj /CN=self -addext $here
    openssl rsa -in self.key -traditional -out pkcs1.key
    cp self.key pkcs8.key
    openssl genpkey -algorithm ed25519 -out ed25519.key
    issue middle self 9 basicConstraints=critical,CA:TRUE
    for name in pkcs1 pkcs8 sec1 ed25519; do issue $name middle 9 $here; cat middle.pem >> $name.pem; done
    for end in pem key; do printf '\xef\xbb\xbf' | cat - sec1.$end | sed 's/$/\r/' > windows.$end; cat sec1.key sec1.pem > both.$end; done
    issue expired ca 0 $here; sleep 2
    issue elsewhere ca 9 subjectAltName=DNS:elsewhere.example
    issue plain ca 9 $here
    openssl pkey -in sec1.key -aes128 -passout pass:1234 -out locked8.key
    openssl rsa -in self.key -traditional -aes128 -passout pass:1234 -out locked1.key
    openssl x509 -in sec1.pem -outform der -out der.pem
    head -n 3 sec1.pem > cut.pem
"#;

fn with_openssl(mode: &str) -> Secured {
    let secured = Secured::new(mode, &[]);
    let made =
        Command::new("bash").args(["-ec", OPENSSL]).current_dir(secured.folder.path()).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    secured
}

fn serve(secured: &mut Secured, name: &str) -> String {
    secured.use_files(0, &[("TLS_CERT", &format!("{name}.pem")), ("TLS_KEY", &format!("{name}.key"))]);
    let node = &mut secured.cluster.nodes[0];
    if node.is_started() {
        node.kill();
    }
    node.start();
    until("it listens", || std::net::TcpStream::connect(node.addr()).map_err(|error| error.to_string()));
    format!("https://{}", node.addr())
}

fn does_not_start(node: &mut Process, expected: &str) {
    node.start();
    assert_eq!(node.exit().code(), Some(2), "{expected}");
    node.wait_for_log(expected);
}

#[test]
#[ignore = "needs openssl: run scripts/test_full.sh"]
fn files_of_openssl_work_with_curl_and_the_commands() {
    let mut secured = with_openssl("raft");
    let ca = secured.path("self.pem");
    for name in ["self", "pkcs1", "pkcs8", "sec1", "ed25519", "windows", "both"] {
        let url = serve(&mut secured, name);
        assert_eq!(run(&["health", "--url", &url, "--ca", &ca], &[]).0, 0, "{name}");
        assert_eq!(
            run(&["health", "--url", &url], &[("SSL_CERT_FILE", &ca)]).0 == 0,
            name != "self",
            "the system's CAs, {name}"
        );
        for version in ["1.2", "1.3"] {
            let mut curl = Command::new("curl");
            let output = curl
                .env_clear()
                .args(["--fail", "--tls-max", version, "--cacert", &ca, &format!("{url}/health")])
                .output()
                .unwrap();
            assert!(output.status.success(), "{name}: {output:?}");
        }
    }
    let (status, text) = Caller::default().ask(secured.node(0), "GET /health", "");
    assert!(status == 400 && text.contains("tls_required") && text.contains("https://"), "{text}");
}

#[test]
#[ignore = "needs openssl: run scripts/test_full.sh"]
fn a_wrong_file_stops_the_start_and_is_named() {
    let mut secured = with_openssl("raft");
    for (cert, key, expected) in [
        ("sec1.pem", "pkcs8.key", "pkcs8.key: the key does not match the first certificate"),
        ("sec1.pem", "locked8.key", "locked8.key: the key is encrypted"),
        ("self.pem", "locked1.key", "locked1.key: the key is encrypted"),
        ("sec1.pem", "sec1.pem", "sec1.pem: it has no whole private key"),
        ("der.pem", "sec1.key", "der.pem: it has no certificate in PEM"),
        ("cut.pem", "sec1.key", "cut.pem: its PEM is damaged"),
        ("none.pem", "sec1.key", "none.pem: No such file"),
    ] {
        secured.use_files(0, &[("TLS_CERT", cert), ("TLS_KEY", key)]);
        does_not_start(&mut secured.cluster.nodes[0], expected);
    }
    secured.use_files(0, &[CLIENT_FILES, PEER_FILES, &[("PEER_TLS_CA", "self.pem")]].concat());
    does_not_start(&mut secured.cluster.nodes[0], "nodes would reject it");
    secured.use_files(0, &[("PEER_TLS_CA", "ca.pem"), ("TLS_CLIENT_CA", "ca.pem")]);
    does_not_start(&mut secured.cluster.nodes[0], "give clients a CA of their own");
}

#[test]
#[ignore = "needs openssl: run scripts/test_full.sh"]
fn an_expired_misnamed_or_foreign_certificate_is_rejected_by_commands_and_by_nodes() {
    let mut secured = with_openssl("quorum");
    let ca = secured.path("ca.pem");
    let cases =
        [("expired", "certificate expired"), ("elsewhere", "not valid for name"), ("sec1", "UnknownIssuer")];
    for (name, expected) in cases {
        let url = serve(&mut secured, name);
        let (code, _, stderr) = run(&["put", "k", "1", "--url", &url, "--ca", &ca], &[]);
        assert!(code == 7 && stderr.contains(expected) && stderr.contains("--ca"), "{name}: {code} {stderr}");
    }
    secured.use_files(0, PEER_FILES);
    serve(&mut secured, "node");
    let read = |name: &str| std::fs::read_to_string(secured.path(name)).unwrap();
    std::fs::write(secured.path("all.pem"), read("ca.pem") + &read("self.pem")).unwrap();
    for (name, expected) in cases {
        let (cert, key) = (format!("{name}.pem"), format!("{name}.key"));
        secured.use_files(1, &[("PEER_TLS_CERT", &cert), ("PEER_TLS_KEY", &key), ("PEER_TLS_CA", "all.pem")]);
        secured.cluster.nodes[1].start();
        until("the leader says why", || {
            let follower = secured.root.try_json(secured.node(0), "/health")?["followers"][0].to_string();
            if follower.contains(expected) { Ok(()) } else { Err(follower) }
        });
        secured.cluster.nodes[1].kill();
    }
}

fn showing(secured: &Secured, own: Option<&str>, is_peer: bool) -> Caller {
    Caller { tls: Some(tls(secured.folder.path(), own, is_peer)), token: Some(TOKEN.into()) }
}

/// `None` if the handshake fails.
fn status(secured: &Secured, caller: Caller, request: &str) -> Option<u16> {
    caller.try_ask(secured.node(1).addr(), request, "{}").ok().map(|(status, _)| status)
}

/// The worst case: the peers' CAs include those of the clients.
fn start_with_client_cas(secured: &mut Secured, cas: &[&str]) {
    let read = |name: &&str| std::fs::read_to_string(secured.path(name)).unwrap();
    std::fs::write(secured.path("clients.pem"), String::from_iter(cas.iter().map(read))).unwrap();
    std::fs::write(secured.path("all.pem"), read(&"ca.pem") + &read(&"clients.pem")).unwrap();
    for nth in 0..3 {
        secured.use_files(
            nth,
            &[CLIENT_FILES, PEER_FILES, &[("TLS_CLIENT_CA", "clients.pem"), ("PEER_TLS_CA", "all.pem")]]
                .concat(),
        );
    }
    secured.root = showing(secured, Some("client"), false);
    secured.start();
}

/// Shows G23.
#[test]
#[ignore = "needs openssl: run scripts/test_full.sh"]
fn a_client_whose_certificate_could_be_a_servers_is_no_peer() {
    let mut secured = with_openssl("quorum");
    start_with_client_cas(&mut secured, &["client-ca.pem", "self.pem"]);
    let ask = |own, is_peer, request| status(&secured, showing(&secured, Some(own), is_peer), request);
    assert_eq!(ask("expired", false, "GET /health"), None);
    for own in ["expired", "sec1"] {
        assert_eq!(ask(own, true, "POST /heartbeat"), None, "{own:?} as a peer");
    }
    assert_eq!(ask("plain", true, "POST /heartbeat"), Some(400));
    assert_eq!(ask("sec1", false, "POST /heartbeat"), Some(401));
}

/// Shows G23.
#[test]
fn a_client_needs_its_certificate_and_is_no_peer_with_it() {
    let mut secured = Secured::new("quorum", &[]);
    start_with_client_cas(&mut secured, &["client-ca.pem"]);
    let ask = |own, is_peer, request| status(&secured, showing(&secured, own, is_peer), request);
    for own in [None, Some("node")] {
        assert_eq!(ask(own, false, "GET /health"), None, "{own:?} as a client");
    }
    for own in [None, Some("client")] {
        assert_eq!(ask(own, true, "POST /heartbeat"), None, "{own:?} as a peer");
    }
    assert_eq!(ask(Some("node"), true, "POST /heartbeat"), Some(400));
    assert_eq!(ask(Some("client"), false, "POST /heartbeat"), Some(401));
    let plain = Caller { tls: None, token: Some(TOKEN.into()) };
    assert_eq!(status(&secured, plain.clone(), "POST /heartbeat"), Some(401));
    assert_eq!(status(&secured, plain, "GET /data\nquorate-node: known-to-the-nodes-alone"), Some(400));

    let [url, ca, cert, key] = [
        format!("https://{}", secured.node(1).addr()),
        secured.path("ca.pem"),
        secured.path("client.pem"),
        secured.path("client.key"),
    ];
    let (code, _, stderr) = run(&["get", "k", "--url", &url, "--ca", &ca], &[]);
    assert!(code == 7, "{code} {stderr}");
    let (code, stdout, stderr) =
        run(&["status", "--url", &url, "--ca", &ca, "--cert", &cert, "--key", &key], &[]);
    assert!(
        code == 0 && stdout.matches("https://").count() == 3 && !stdout.contains("no response"),
        "{stdout}{stderr}"
    );
}

#[tokio::test]
async fn stalled_handshakes_end_and_delay_only_their_own_address() {
    let mut secured = Secured::new("raft", &[("HEADER_TIMEOUT", "20s")]);
    serve(&mut secured, "node");
    let mut stalled = Vec::new();
    for _ in 0..600 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let mut stream = socket.connect(secured.node(0).addr()).await.unwrap().into_std().unwrap();
        stream.write_all(&[0x16, 3, 1]).unwrap();
        stalled.push(stream);
    }
    assert_eq!(secured.root.ask(secured.node(0), "GET /health", "").0, 200);
    let is_open = |mut stream: &std::net::TcpStream| {
        stream.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    assert!(
        stalled.iter().filter(|stream| is_open(stream)).count() > 512,
        "it was served only once they had ended"
    );
    stalled[0].set_nonblocking(false).unwrap();
    stalled[0].set_read_timeout(Some(TIME_LIMIT / 3)).unwrap();
    assert!(!is_open(&stalled[0]), "a handshake has all of HEADER_TIMEOUT");
}

#[test]
fn a_node_that_is_open_beyond_loopback_warns() {
    let mut secured = Secured::new("quorum", &[("HOST", "0.0.0.0"), ("ALLOW_ANONYMOUS", "1")]);
    secured.cluster.nodes[1].start();
    secured.node(1).wait_for_log("can read and delete every key");
}

/// Keeps out plain HTTP to a node with TLS, a trial node that `QUORATE_CA` puts out of reach, and a named node that is trusted without TLS.
#[test]
#[ignore = "needs ip and user namespaces: run scripts/test_full.sh"]
fn with_a_ca_the_default_url_has_the_scheme_of_its_node() {
    if !has_own_network(&[]) {
        return;
    }
    let mut secured = Secured::new("raft", &[]);
    let ca = secured.path("ca.pem");
    let env = [("QUORATE_CA", ca.as_str())];
    let run = |args: &[&str]| run(args, &env);
    assert_eq!(run(&["health"]).0, 7);

    secured.cluster.nodes[0].set("PORT", "8000");
    for (files, scheme) in [(&[][..], "http"), (PEER_FILES, "http"), (CLIENT_FILES, "https")] {
        let mut early = quorate(&["health", "--ready", "--wait", "1m"], &env);
        let mut early = early.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(early.stderr.as_mut().unwrap()).lines();
        assert!(said.any(|line| line.unwrap().contains("waiting: ")));
        secured.use_files(0, files);
        secured.cluster.nodes[0].start();
        assert_eq!(exit_code(&mut early), 0, "{scheme}");
        for args in [&["put", "k", "1"][..], &["get", "k"], &["members"]] {
            let (code, _, error) = run(args);
            assert_eq!((code, error.as_str()), (0, ""), "{args:?} over {scheme}");
        }
        assert_eq!(run(&["get", "k", "--url", "127.0.0.1:8000"]).0 == 0, scheme == "https");
        assert_eq!(run(&["get", "k", "--url", "http://127.0.0.1:8000"]).0 == 0, scheme == "http");
        assert_eq!(exit_code(&mut quorate(&["get", "k"], &[]).spawn().unwrap()) == 0, scheme == "http");
        secured.cluster.nodes[0].stop();
    }
}
