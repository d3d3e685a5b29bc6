//! Consul's own headers. Programs such as nginx-upsync, and scripts, know them only in Consul's spelling.

use std::future::pending;
use std::sync::{LazyLock, OnceLock};

use axum::http::{Extensions, HeaderName, Request};
use axum::response::Response;
use futures::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

pub(crate) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
pub(crate) const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
pub(crate) const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// As Go sends them, which differs from the spelling in Consul's source and manual.
const SPELLED: &[u8] =
    b"GET / HTTP/1.1\r\nX-Consul-Index: 0\r\nX-Consul-Knownleader: 0\r\nX-Consul-Lastcontact: 0\r\n\r\n";

/// hyper takes the spelling of headers from an extension whose type is private. It adds that to a request that it
/// has parsed, for a proxy to pass on.
static SPELLING: LazyLock<Extensions> = LazyLock::new(|| {
    let parsed = OnceLock::new();
    let keep = service_fn(|request: Request<_>| {
        parsed.get_or_init(|| request.extensions().clone());
        pending::<Result<Response, !>>()
    });

    let stream = TokioIo::new(tokio::io::join(SPELLED, Vec::new()));
    let mut server = http1::Builder::new();
    server.header_read_timeout(None).preserve_header_case(true);
    server.serve_connection(stream, keep).now_or_never();
    parsed.into_inner().unwrap_or_default()
});

/// Has those headers of a response spelled as Consul does. All others stay in lower case.
pub(crate) fn spell(response: &mut Response) {
    response.extensions_mut().extend(SPELLING.clone());
}
