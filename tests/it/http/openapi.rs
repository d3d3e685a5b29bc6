//! `/openapi.json` is true: real answers of all routes, in both modes and every role, are as it says, and of several
//! shapes that it names they match exactly one.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Map, Value, json};

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, TOKEN, until};
use crate::support::raw::AS_PEER;

const METHODS: [&str; 4] = ["get", "post", "put", "delete"];
const RELAY: &str = "/api/nodes/{node_id}/{path}";
/// What any request may meet before it is known which operation it asks for.
const OF_ANY_REQUEST: [u16; 5] = [400, 404, 405, 417, 501];

/// Answers that are no JSON, or a JSON text a line.
const OF_OTHER_KINDS: [(&str, &str); 8] = [
    ("/backup", "application/x-ndjson"),
    ("/predict/rows", "application/x-ndjson"),
    ("/api/events", "text/event-stream"),
    ("/watch", "text/event-stream"),
    ("/metrics", "text/plain"),
    ("/", "text/html"),
    ("/dashboard/page.js", "text/javascript"),
    ("/dashboard/core/bus.js", "text/javascript"),
];

/// One request on a connection of its own, in HTTP/1.0, so that the answer ends with the connection.
fn ask(addr: SocketAddr, method: &str, target: &str, headers: &str, body: &str) -> (u16, Value) {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    let length = body.len();
    let request = format!("{method} {target} HTTP/1.0\r\n{headers}content-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    if matches!(target, "/api/events" | "/watch") {
        // These answers have no end.
        let mut bytes = [0; 512];
        while !["event: status", "retry: 1000", "application/json"].iter().any(|known| text.contains(known)) {
            let read = stream.read(&mut bytes).unwrap();
            text += &String::from_utf8_lossy(&bytes[..read]);
        }
    }
    if text.is_empty() || text.contains("application/json") {
        stream.read_to_string(&mut text).unwrap();
    }
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|error| panic!("{error} in {text}"));
    let kind = OF_OTHER_KINDS.iter().find(|(path, _)| *path == target && status == 200);
    if let Some((_, kind)) = kind {
        assert!(head.to_ascii_lowercase().contains(&format!("content-type: {kind}")), "{head}");
        return (
            status,
            if kind.ends_with("ndjson") { body.lines().map(parse).collect() } else { json!(body) },
        );
    }
    assert!(head.to_ascii_lowercase().contains("content-type: application/json"), "{head}");
    (status, parse(body))
}

/// The document, and what of it was met.
struct Document {
    root: Value,
    met: BTreeSet<(String, String, u16)>,
}

impl Document {
    fn of(addr: SocketAddr) -> Document {
        Document { root: ask(addr, "GET", "/openapi.json", "", "").1, met: BTreeSet::new() }
    }

    /// The template of the path, and the operation.
    fn operation(&self, method: &str, path: &str) -> Option<(&str, &Value)> {
        let fits = |template: &str| {
            let (left, right) = (template.split('/'), path.split('/'));
            (left.clone().count() == right.clone().count()
                || template == RELAY && path.starts_with("/api/nodes/"))
                && left.zip(right).all(|(left, right)| left.starts_with('{') || left == right)
        };
        let (template, item) = self.root["paths"].as_object().unwrap().iter().find(|(path, _)| fits(path))?;
        item.get(method.to_ascii_lowercase()).map(|operation| (template.as_str(), operation))
    }

    /// Asks, and holds the answer against the document.
    fn check(&mut self, node: &Process, method: &str, target: &str, body: &str) -> (u16, Value) {
        let headers = "content-type: application/json\r\nauthorization: Bearer it-token\r\n";
        self.check_with(node, method, target, headers, body)
    }

    fn check_with(
        &mut self,
        node: &Process,
        method: &str,
        target: &str,
        headers: &str,
        body: &str,
    ) -> (u16, Value) {
        let (status, answer) = ask(node.addr(), method, target, headers, body);
        let what = format!("{method} {target} {body}: {status} {answer}");
        let (template, operation) = self
            .operation(method, target.split('?').next().unwrap())
            .unwrap_or_else(|| panic!("not in the document: {what}"));
        let responses = &operation["responses"];
        let response = match responses.get(status.to_string()) {
            Some(response) => response,
            None if OF_ANY_REQUEST.contains(&status) => &responses["default"],
            None => panic!("the status is not in the document: {what}"),
        };
        let is_json = status != 200 || OF_OTHER_KINDS.iter().all(|(path, _)| *path != target);
        let schema = response["content"]["application/json"].get("schema").filter(|_| is_json);
        let conforms = schema.map_or(Ok(()), |schema| self.conforms(schema, &answer, "$"));
        conforms.unwrap_or_else(|error| panic!("{error}\nin {what}"));
        if status != 200 {
            assert!(answer["error"].is_string() && answer["message"].is_string(), "{what}");
            let known = &self.root["components"]["schemas"]["ErrorResponse"]["properties"];
            let mut members = answer.as_object().unwrap().keys();
            assert!(members.all(|name| known.get(name).is_some()), "not in the document: {what}");
        }
        let met = (template.to_owned(), method.to_owned(), status);
        self.met.insert(met);
        (status, answer)
    }

    /// Whether a value is as a schema says. A keyword that is not known here fails the test: it would check nothing.
    fn conforms(&self, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
        let schema = match schema {
            Value::Bool(true) => return Ok(()),
            schema => schema.as_object().unwrap_or_else(|| panic!("{at}: no schema: {schema}")),
        };
        let fail = |what: String| Err(format!("{at}: {what}, but it is {value}"));
        for (keyword, rule) in schema {
            match keyword.as_str() {
                "description" | "example" | "examples" | "title" | "default" | "propertyNames" | "format" => {
                }
                "$ref" => {
                    let name = rule.as_str().unwrap().strip_prefix("#/components/schemas/").unwrap();
                    let referred = &self.root["components"]["schemas"][name];
                    assert!(referred.is_object(), "{at}: there is no schema {name}");
                    self.conforms(referred, value, at)?;
                }
                "type" => {
                    let types = rule.as_array().cloned().unwrap_or_else(|| vec![rule.clone()]);
                    if !types.iter().any(|name| is_a(name.as_str().unwrap(), value)) {
                        return fail(format!("it should be {rule}"));
                    }
                }
                "enum" if !rule.as_array().unwrap().contains(value) => {
                    return fail(format!("it should be one of {rule}"));
                }
                "enum" => {}
                "const" if rule != value => return fail(format!("it should be {rule}")),
                "const" => {}
                "minimum" if value.is_number() && value.as_f64() < rule.as_f64() => {
                    return fail(format!("it should be at least {rule}"));
                }
                "minimum" => {}
                "required" => {
                    for name in rule.as_array().unwrap() {
                        if value.is_object() && value.get(name.as_str().unwrap()).is_none() {
                            return fail(format!("{name} is required"));
                        }
                    }
                }
                "properties" => {
                    for (name, rule) in rule.as_object().unwrap() {
                        if let Some(value) = value.get(name) {
                            self.conforms(rule, value, &format!("{at}.{name}"))?;
                        }
                    }
                }
                "additionalProperties" => {
                    let named = schema.get("properties").and_then(Value::as_object);
                    for (name, value) in value.as_object().unwrap_or(&Map::new()) {
                        if named.is_none_or(|named| !named.contains_key(name)) {
                            self.conforms(rule, value, &format!("{at}.{name}"))?;
                        }
                    }
                }
                "items" => {
                    for (nth, value) in value.as_array().into_iter().flatten().enumerate() {
                        self.conforms(rule, value, &format!("{at}[{nth}]"))?;
                    }
                }
                "allOf" => {
                    for rule in rule.as_array().unwrap() {
                        self.conforms(rule, value, at)?;
                    }
                }
                "oneOf" | "anyOf" => {
                    let found = rule.as_array().unwrap().iter().map(|rule| self.conforms(rule, value, at));
                    let found: Vec<Result<(), String>> = found.collect();
                    let fits = found.iter().filter(|found| found.is_ok()).count();
                    if fits == 0 || keyword == "oneOf" && fits > 1 {
                        return fail(format!("it fits {fits} of {keyword} ({found:?})"));
                    }
                }
                other => panic!("{at}: the keyword {other} is not known to this test"),
            }
        }
        Ok(())
    }
}

fn is_a(name: &str, value: &Value) -> bool {
    match name {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "string" => value.is_string(),
        "integer" => value.is_u64() || value.is_i64(),
        "number" => value.is_number(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("there is no type {other}"),
    }
}

fn wait_listening(node: &Process) {
    until("it listens", || TcpStream::connect(node.addr()).map_err(|error| error.to_string()));
}

/// What any node is asked.
fn check_any(document: &mut Document, node: &Process) {
    for target in [
        "/health",
        "/ready",
        "/api/status",
        "/api/whoami",
        "/data",
        "/data?limit=1",
        "/data?limit=0",
        "/data?min_acks=1",
        "/data?consistency=linearizable",
        "/data?keys_only=true",
        "/data?count_only=true",
        "/data?count_only=maybe",
        "/watch",
        "/watch?none=1",
        "/watch?prefix=k&wait=1ms",
        "/history",
        "/history?key=k&limit=1",
        "/history?limit=0",
        "/kv/k",
        "/kv/none",
        "/kv/k?quorum=99",
        "/kv/k?min_acks=1",
        "/kv/k?min_version=99999",
        "/read?key=k",
        "/read?key=none",
        "/read?key=",
        "/read?key=k&quorum=2",
        "/read?key=k&quorum=99",
        "/read?key=k&min_acks=1",
        "/read?key=k&min_version=99999",
        "/read?key=k&consistency=linearizable",
        "/api/logs",
        "/api/logs?from=1&limit=3",
        "/api/logs?limit=0",
        "/lease?lease=10000-00000000000000ff",
        "/lease",
        "/leases",
        "/leases?limit=0",
        "/cluster/members",
        "/backup",
        "/backup?none=1",
        "/",
        "/dashboard/page.js",
        "/dashboard/none",
        "/dashboard/core/bus.js",
        "/dashboard/core/none",
        "/metrics",
        "/api/events",
        "/api/events?none=1",
        "/predict",
        "/predict?r=99",
        "/predict?if=nonsense",
        "/predict/recommend",
        "/predict/recommend?survive=1&tolerate=1",
        "/predict/recommend?max_stale=0.1&t_ms=5&p99_ms=2",
        "/predict/rows",
        "/faults",
        "/config",
        "/api/load",
        "/api/nodes/leader/data",
        "/api/nodes/leader/backup",
        "/api/nodes/nobody/data",
    ] {
        document.check(node, "GET", target, "");
    }
    for (path, body) in [
        ("/write", r#"{"key":"k","value":{"a":[1,null]}}"#),
        ("/write?if_version=99999", r#"{"key":"k","value":1}"#),
        ("/write?quorum=99", r#"{"key":"k","value":1}"#),
        ("/write", r#"{"key":"k"}"#),
        ("/write", r#"{"key":"other","value":"text"}"#),
        ("/delete", r#"{"key":"other"}"#),
        ("/delete", r#"{"key":"none"}"#),
        ("/delete_prefix", r#"{"prefix":"none"}"#),
        ("/delete_prefix", r#"{"prefix":""}"#),
        ("/increment", r#"{"key":"counter"}"#),
        ("/increment", r#"{"key":"counter","by":0.5}"#),
        ("/txn", r#"{"then":[{"op":"write","key":"k","value":1,"lease":"10000-00000000000000ff"}]}"#),
        (
            "/txn",
            r#"{"if":[{"key":"k","exists":true}],"then":[{"op":"write","key":"other","value":[]},{"op":"read","key":"k"}]}"#,
        ),
        (
            "/txn",
            r#"{"then":[{"op":"write","key":"other","value":1,"ttl":"1m"},{"op":"delete","key":"none"}]}"#,
        ),
        ("/lease", r#"{"ttl":"5s"}"#),
        ("/lease/keep_alive", r#"{"lease":"10000-00000000000000ff"}"#),
        ("/lease/revoke", r#"{"lease":"10000-00000000000000ff"}"#),
        ("/write?lease=10000-00000000000000ff", r#"{"key":"k","value":1}"#),
        ("/txn?quorum=99", r#"{"then":[{"op":"write","key":"other","value":1}]}"#),
        ("/txn", r#"{"then":[{"op":"none","key":"k"}]}"#),
        ("/api/command", r#"{"op":"write","key":"k","value":null}"#),
        ("/api/command", r#"{"op":"read","key":"k"}"#),
        ("/api/command", r#"{"op":"read","key":"none"}"#),
        ("/api/command", r#"{"op":"delete","key":"none"}"#),
        ("/api/command", r#"{"op":"none"}"#),
        ("/predict/probe", r#"{"follower":"nobody"}"#),
        ("/predict/probe", r#"{"follower":1}"#),
        ("/recover", r#"{"epoch":"7-00000000000000ff"}"#),
        ("/recover", r#"{"epoch":"7"}"#),
        ("/cluster/members", r#"{"url":"no address"}"#),
        ("/cluster/members", r#"{"url":"127.0.0.1:1"}"#),
        ("/cluster/leader", r#"{"to":"nobody"}"#),
        ("/cluster/leader", r#"{"too":"nobody"}"#),
    ] {
        document.check(node, "POST", path, body);
    }
    document.check(node, "DELETE", "/cluster/members/nobody", "");
    let status = document.check(node, "GET", "/api/status", "").1;
    let others = status["nodes"].as_array().unwrap().iter().filter(|other| other["url"] != node.url());
    let others: Vec<String> =
        others.filter_map(|other| Some(other["node_id"].as_str()?.to_owned())).collect();
    for other in others.iter().map(String::as_str).take(1).chain(["nobody"]) {
        document.check(node, "GET", &format!("/api/status/{other}"), "");
        document.check(node, "POST", "/predict/probe", &json!({"follower": other}).to_string());
        let path = format!("/faults/{other}");
        document.check(node, "PUT", &path, r#"{"delay_min":"1ms","delay_max":"2ms","loss":0.5,"cut":"to"}"#);
        document.check(node, "PUT", &path, r#"{"loss":2}"#);
        document.check(node, "DELETE", &path, "");
    }
    document.check(node, "DELETE", "/faults", "");
    document.check(node, "PUT", "/api/load", r#"{"running":false}"#);
    document.check(node, "PUT", "/api/load", "{}");
    document.check(node, "POST", "/api/nodes/leader/write", r#"{"key":"other","value":1}"#);
    document.check(node, "PUT", "/api/nodes/leader/api/load", r#"{"running":false}"#);
    document.check(node, "DELETE", "/api/nodes/leader/faults", "");
    document.check(node, "PUT", "/kv/other", r#"["any value"]"#);
    document.check(node, "PUT", "/kv/other?if_version=99999", "1");
    document.check(node, "PUT", "/kv/other", "[");
    document.check(node, "DELETE", "/kv/other?if_version=99999", "");
    document.check(node, "DELETE", "/kv/other", "");
    document.check(node, "DELETE", "/kv/none", "");
    document.check(node, "PUT", "/config", r#"{"write_quorum":99}"#);
    document.check(node, "PUT", "/config", r#"{"min_delay":"9ms","max_delay":"1ms"}"#);
    document.check(node, "PUT", "/config", r#"{"max_delay":"2ms"}"#);
    let paths: Vec<String> = document.root["paths"].as_object().unwrap().keys().cloned().collect();
    // The relay leaves the body to its target.
    let paths: Vec<String> = paths.into_iter().filter(|path| path != RELAY).collect();
    for path in
        paths.iter().filter(|path| document.operation("POST", path).is_some()).cloned().collect::<Vec<_>>()
    {
        let (_, operation) = document.operation("POST", &path).unwrap();
        assert!(operation["requestBody"]["content"]["application/json"].is_object(), "{path}");
        let untyped = format!("authorization: Bearer it-token\r\n{AS_PEER}");
        assert_eq!(document.check_with(node, "POST", &path, &untyped, "{}").0, 415, "{path}");
        let typed = format!("{untyped}content-type: application/json\r\n");
        document.check_with(node, "POST", &path, &typed, "{}");
        document.check_with(node, "POST", &path, &typed, "{");
        if path == "/write" {
            let large = " ".repeat((1 << 20) + 1);
            assert_eq!(document.check(node, "POST", &path, &large).0, 413);
        }
        let bare = "content-type: application/json\r\n";
        document.check_with(node, "POST", &path, bare, "{}");
    }
}

/// Keeps out a document by which a client needs a token where the cluster has none.
#[test]
fn a_token_is_never_required_by_the_document() {
    let cluster = Cluster::start(1, 1, &[]);
    let document = Document::of(cluster.nodes[0].addr());
    let paths = document.root["paths"].as_object().unwrap().values();
    let operations = paths.flat_map(|path| path.as_object().unwrap().values());
    let securities: Vec<&Value> = operations.filter_map(|operation| operation.get("security")).collect();
    assert!(securities.len() > 15, "{securities:?}");
    for security in securities {
        assert!(security.as_array().unwrap().contains(&json!({})), "{security}");
    }
}

/// Keeps out generated clients whose long poll returns a string: they take the first content type.
#[test]
fn the_json_of_a_watch_comes_before_its_event_stream() {
    let cluster = Cluster::start(1, 1, &[]);
    let (_, text) = cluster.nodes[0].text("GET", "/openapi.json", None);
    let (_, watch) = text.split_once(r#""/watch":"#).unwrap();
    let (_, content) = watch.split_once(r#""content":{"#).unwrap();
    assert!(content.starts_with(r#""application/json""#), "{content:.200}");
}

/// Keeps out two operations of one name: a client that is generated from the document would have only one of them.
#[test]
fn every_operation_has_a_name_of_its_own() {
    let cluster = Cluster::start(1, 1, &[]);
    let document = Document::of(cluster.nodes[0].addr());
    let paths = document.root["paths"].as_object().unwrap().values();
    let operations = paths.flat_map(|path| path.as_object().unwrap().values());
    let names: Vec<&str> = operations.map(|operation| operation["operationId"].as_str().unwrap()).collect();
    let distinct: BTreeSet<&str> = names.iter().copied().collect();
    assert!(names.len() > 40 && distinct.len() == names.len(), "{names:?}");
    let is_plain = |name: &&str| name.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_');
    assert!(names.iter().all(is_plain), "{names:?}");
}

/// Keeps out a route that is reached around the gate: all are in the document, and it says which ones need the token.
#[test]
fn a_route_asks_for_the_token_exactly_if_the_document_says_so() {
    let cluster = Cluster::start(1, 1, &[]);
    let document = Document::of(cluster.nodes[0].addr());
    let (mut open, mut guarded) = (0, 0);
    for (path, operations) in document.root["paths"].as_object().unwrap() {
        let path = path.replace("{node_id}", "somebody");
        for (method, operation) in operations.as_object().unwrap() {
            let needs_token = operation.get("security").is_some();
            *if needs_token { &mut guarded } else { &mut open } += 1;
            let json = "content-type: application/json\r\n";
            let status = ask(cluster.nodes[0].addr(), &method.to_uppercase(), &path, json, "{}").0;
            assert_eq!(status == 401, needs_token, "{method} {path}: {status}");
        }
    }
    assert!(open > 8 && guarded > 15, "{open} open, {guarded} guarded");
    // A handler of GET answers HEAD as well. That answer has no body, whatever its length says.
    let mut stream = TcpStream::connect(cluster.nodes[0].addr()).unwrap();
    stream.write_all(b"HEAD /backup HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 401 "), "{answer}");
}

/// Keeps out a route that is reached around the gate, whether pages of some sites are allowed or not.
#[test]
fn no_route_answers_pages_of_other_sites() {
    let allowed: [&[(&str, &str)]; 2] = [&[], &[("CORS_ORIGINS", "https://friend.example.org")]];
    for settings in allowed {
        let cluster = Cluster::start(1, 1, settings);
        let addr = cluster.nodes[0].addr();
        let document = Document::of(addr);
        let paths = document.root["paths"].as_object().unwrap();
        let described = paths.iter().flat_map(|(path, operations)| {
            let path = path.replace("{node_id}", "somebody").replace("{key}", "k");
            operations.as_object().unwrap().keys().map(move |method| (method.to_uppercase(), path.clone()))
        });
        let others = [("GET", "/openapi.json"), ("GET", "/nothing"), ("PATCH", "/write")];
        let others = others.map(|(method, path)| (method.to_owned(), path.to_owned()));
        let page = format!(
            "host: evil.example.org\r\naccept-language: en\r\ncontent-type: application/json\r\nauthorization: Bearer {TOKEN}\r\n"
        );
        let mut count = 0;
        for (method, path) in described.chain(others) {
            let (status, answer) = ask(addr, &method, &path, &page, "{}");
            assert_eq!((status, &answer["error"]), (403, &json!("forbidden_host")), "{method} {path}");
            count += 1;
        }
        assert!(count > 40, "{count}");
    }
}

#[test]
fn every_answer_in_quorum_mode_is_as_the_document_says() {
    let settings = [
        ("WRITE_TIMEOUT", "500ms"),
        ("READ_TIMEOUT", "200ms"),
        ("CLUSTER_TOKEN", "it-token"),
        ("ALLOW_FAULTS", "1"),
    ];
    let mut cluster = Cluster::start(2, 1, &settings);
    let mut document = Document::of(cluster.nodes[0].addr());
    document.check(&cluster.nodes[0], "POST", "/write", r#"{"key":"k","value":1}"#);
    cluster.nodes.iter().for_each(|node| check_any(&mut document, node));
    // One follower is frozen: of two copies one is late.
    cluster.nodes[1].freeze();
    document.check(&cluster.nodes[0], "POST", "/write?quorum=2", r#"{"key":"k","value":2}"#);
    document.check(&cluster.nodes[0], "GET", "/read?key=k&min_acks=2", "");
    until("the follower is down", || {
        let (_, health) = document.check(&cluster.nodes[0], "GET", "/health", "");
        if health["status"] == "degraded" { Ok(()) } else { Err(health.to_string()) }
    });
    assert_eq!(
        document.check(&cluster.nodes[0], "POST", "/write?quorum=2", r#"{"key":"k","value":2}"#).0,
        503
    );
    check_any(&mut document, &cluster.nodes[0]);
    cluster.nodes[1].thaw();
    // A leader that starts and waits for a follower that is not there, and followers of nobody.
    cluster.kill(&[0, 1, 2]);
    cluster.restart(&[0, 2]);
    [0, 2].iter().for_each(|node| wait_listening(&cluster.nodes[*node]));
    until("the leader waits", || {
        let (_, health) = document.check(&cluster.nodes[0], "GET", "/health", "");
        if health["recovery"].is_object() { Ok(()) } else { Err(health.to_string()) }
    });
    check_any(&mut document, &cluster.nodes[0]);
    check_any(&mut document, &cluster.nodes[2]);
    let of_raft_mode = [
        "/cluster/members",
        "/cluster/members/{node_id}",
        "/cluster/leader",
        "/lease",
        "/lease/keep_alive",
        "/lease/revoke",
    ];
    assert_met(&document, &of_raft_mode);
}

/// Shows G11.
#[test]
fn every_answer_in_raft_mode_is_as_the_document_says() {
    let settings = [
        ("WRITE_TIMEOUT", "500ms"),
        ("READ_TIMEOUT", "200ms"),
        ("SNAPSHOT_EVERY", "20"),
        ("ALLOW_FAULTS", "1"),
    ];
    let mut members = Members::new(4, &settings);
    members.nodes.iter_mut().for_each(|node| node.set("CLUSTER_TOKEN", "it-token"));
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    let mut document = Document::of(members.nodes[0].addr());
    for node in &members.nodes[..3] {
        check_any(&mut document, node);
    }
    let granted = document.check(&members.nodes[0], "POST", "/lease", r#"{"ttl":"1h"}"#).1;
    let lease = json!({"lease": granted["lease"]}).to_string();
    let target = format!("/lease?lease={}", granted["lease"].as_str().unwrap());
    document.check(&members.nodes[0], "POST", "/lease/keep_alive", &lease);
    until("it knows the lease", || {
        let (status, answer) = document.check(&members.nodes[0], "GET", &target, "");
        if status == 200 { Ok(()) } else { Err(answer.to_string()) }
    });
    document.check(&members.nodes[0], "GET", "/leases?limit=1", "");
    document.check(&members.nodes[0], "POST", "/lease/revoke", &lease);
    for number in 0..60 {
        document.check(
            &members.nodes[0],
            "POST",
            "/write",
            &json!({"key": "k", "value": number}).to_string(),
        );
    }
    until("the log is purged", || {
        let (status, body) = document.check(&members.nodes[0], "GET", "/api/logs?from=1", "");
        if status == 410 { Ok(()) } else { Err(body["first"].to_string()) }
    });
    // One that waits for members who are not there belongs to nothing yet.
    members.nodes[3].set("PEERS", "127.0.0.1:1");
    members.restart(&[3]);
    wait_listening(&members.nodes[3]);
    check_any(&mut document, &members.nodes[3]);
    let leader = members.leader_of(&[0, 1, 2]);
    let newcomer = json!({"url": members.nodes[3].addr().to_string()}).to_string();
    assert_eq!(document.check(&members.nodes[leader], "POST", "/cluster/members", &newcomer).0, 200);
    assert_eq!(document.check(&members.nodes[leader], "POST", "/cluster/members", &newcomer).0, 409);
    document.check(&members.nodes[leader], "GET", "/cluster/members", "");
    assert_eq!(document.check(&members.nodes[leader], "DELETE", "/cluster/members/n3", "").0, 200);
    until("it knows that it was removed", || {
        let (_, health) = document.check(&members.nodes[3], "GET", "/health", "");
        if health["removed"] == true { Ok(()) } else { Err(health.to_string()) }
    });
    check_any(&mut document, &members.nodes[3]);
    let next = (leader + 1) % 3;
    let to = json!({"to": format!("n{next}")}).to_string();
    document.check(&members.nodes[leader], "POST", "/cluster/leader", &to);
    // The others may not have heard of it yet.
    until("the lead is handed over", || match members.leader_of(&[0, 1, 2]) {
        leader if leader == next => Ok(()),
        leader => Err(format!("n{leader} leads")),
    });
    // One that is alone of three. A leader would still take itself for that.
    let leader = next;
    let (alone, others) = ((leader + 1) % 3, [leader, (leader + 2) % 3]);
    others.iter().for_each(|node| members.nodes[*node].freeze());
    until("it knows no leader", || {
        let (_, status) = document.check(&members.nodes[alone], "GET", "/api/status", "");
        if status["leader"].is_null() { Ok(()) } else { Err(status.to_string()) }
    });
    check_any(&mut document, &members.nodes[alone]);
    others.iter().for_each(|node| members.nodes[*node].thaw());
    assert_met(&document, &["/recover", "/config"]);
}

/// Every operation was met, and with success where that is possible in this mode: `but` says where not.
fn assert_met(document: &Document, but: &[&str]) {
    for (path, item) in document.root["paths"].as_object().unwrap() {
        for method in METHODS.iter().filter(|method| item.get(**method).is_some()) {
            let statuses: Vec<u16> = document
                .met
                .iter()
                .filter(|(template, name, _)| template == path && name.eq_ignore_ascii_case(method))
                .map(|(_, _, status)| *status)
                .collect();
            assert!(!statuses.is_empty(), "{method} {path} was not met");
            let is_a_peers = item[*method]["tags"][0] == "peers";
            let may_fail = is_a_peers || but.contains(&path.as_str());
            assert!(
                may_fail || path == "/recover" || statuses.contains(&200),
                "{method} {path}: {statuses:?}"
            );
        }
    }
}
