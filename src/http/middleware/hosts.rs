//! Keeps pages of other sites out of a node: the defence against DNS rebinding, and against probes for keys.
//!
//! A page of any site may give its own name the address of this node, even one that listens on loopback alone, and the browser
//! then takes the node for a part of that site. Such a request still has the site's name in `Host`. So a request that a browser
//! sends must name this node by an address, or by a name that is its own. Programs are not asked: nobody can make them send
//! requests by showing them a page.

use axum::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName};

use crate::http::codec::error::{ApiError, Code};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Returns true if a page of another site loads the response without CORS, as a script element does. The page
/// cannot read it, but the element's `load` or `error` event would tell whether a key exists.
fn is_embedded(headers: &HeaderMap) -> bool {
    let has = |name: HeaderName, value: &str| headers.get(name).is_some_and(|given| given == value);

    // These two elements navigate as a frame does, but tell a 404 from a 200.
    let is_object = || has(FETCH_DEST, "object") || has(FETCH_DEST, "embed");
    has(FETCH_SITE, "cross-site") && (has(FETCH_MODE, "no-cors") || is_object())
}

/// Returns true if a browser sends the request to a name that is not this node's. `allowed` are the names under which browsers may
/// open it.
fn is_foreign(allowed: &[String], headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST) else { return false };
    // Most requests name an address, and all are asked. No domain ends with a number, so digits and dots are nobody's name.
    let mut name = host.as_bytes().iter().take_while(|byte| **byte != b':');
    if name.all(|byte| byte.is_ascii_digit() || *byte == b'.') {
        return false;
    }
    let Ok(host) = host.to_str() else { return false };
    let name = without_port(host);
    if is_own(name) {
        return false;
    }
    is_browser(headers) && !allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
}

/// A browser always sends its languages, and a page cannot keep it from doing so. Node's `fetch` sends them too, with `sec-fetch-mode`
/// and without `sec-fetch-site`. A page can neither set nor remove `sec-` headers, and its browser sends both to a secure origin and
/// neither to any other. A preflight may have the mode alone, but it has an `origin`.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let is_node_fetch = headers.contains_key(FETCH_MODE) && !headers.contains_key(FETCH_SITE);
    headers.contains_key(ORIGIN) || (headers.contains_key(ACCEPT_LANGUAGE) && !is_node_fetch)
}

/// The error for a request with these headers, if it is embedded or foreign.
pub(crate) fn rejection(allowed: &[String], headers: &HeaderMap) -> Option<ApiError> {
    if is_embedded(headers) {
        let message = "a page of another site must use CORS: add its origin to CORS_ORIGINS, and call fetch \
                       without no-cors; nothing was done";
        return Some(ApiError::new(Code::Forbidden, message));
    }

    is_foreign(allowed, headers).then(|| {
        let name = headers.get(HOST).and_then(|host| host.to_str().ok()).map_or("", without_port);
        let advice = "add it to ALLOWED_HOSTS, or use localhost or an address";
        ApiError::new(Code::ForbiddenHost, format!("browsers may not open this node as {name:?}: {advice}"))
    })
}

fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        // An address of IPv6 may end with one of IPv4, and so with dots.
        Some(_) => "localhost",
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// Returns true if no other site can have this name: `localhost`, or a name without a dot, which only a private network resolves.
fn is_own(name: &str) -> bool {
    let is_local = || {
        let end = name.len().checked_sub(".localhost".len());
        end.and_then(|end| name.get(end..)).is_some_and(|end| end.eq_ignore_ascii_case(".localhost"))
    };
    !name.contains('.') || is_local()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::extract::Request;

    use super::*;

    fn is_allowed(host: &str, headers: impl IntoIterator<Item = (&'static str, &'static str)>) -> bool {
        let mut request = Request::builder().header("host", host);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        !is_foreign(&["store.example.org".into()], request.body(Body::empty()).unwrap().headers())
    }

    #[test]
    fn node_s_fetch_is_told_from_a_page_that_imitates_it() {
        let (host, languages, mode) =
            ("kv.example.test", ("accept-language", "*"), ("sec-fetch-mode", "cors"));
        assert!(is_allowed(host, [languages, mode]));
        assert!(!is_allowed(host, [languages, ("user-agent", "node")]));
        assert!(!is_allowed(host, [languages, mode, ("sec-fetch-site", "same-origin")]));
        assert!(!is_allowed(host, [languages, mode, ("origin", "http://kv.example.test")]));
    }

    #[test]
    fn a_page_of_another_site_does_not_reach_the_node() {
        let browser = Some(("accept-language", "en"));
        for own in [
            "127.0.0.1:8000",
            "localhost:8000",
            "[::1]:8000",
            "[::ffff:127.0.0.1]:8000",
            "leader:5000",
            "a.localhost",
            "Store.Example.org:80",
        ] {
            assert!(is_allowed(own, browser), "{own}");
        }
        for foreign in ["evil.example.com", "evil.example.com:8000", "127.0.0.1.evil.com", "xlocalhost.com"] {
            assert!(!is_allowed(foreign, browser), "{foreign}");
            assert!(!is_allowed(foreign, Some(("origin", "http://evil.example.com"))), "{foreign}");
            assert!(is_allowed(foreign, None), "programs use any name");
        }
    }
}
