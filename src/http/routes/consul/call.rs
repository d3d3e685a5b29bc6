//! A request of a Consul client. Switches count by their presence, unknown parameters are ignored, and fields come in any case.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use super::not_supported;
use crate::http::Api;
use crate::http::codec::body::too_large;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::query::parse_number;
use crate::http::codec::response::{json, write_json};
use crate::http::extract::AnyBody;

/// The only datacenter.
pub(super) const DATACENTER: &str = "dc1";

/// A request with its body.
pub(super) struct Call {
    pub api: Arc<Api>,
    pub head: Parts,
    pub body: Bytes,
    pub parameters: Parameters,
}

/// Why a handler does not run to its end.
pub(super) enum Early {
    Failed(ApiError),
    /// The leader has responded in its place.
    Relayed(Box<Response>),
}

impl<Error: Into<ApiError>> From<Error> for Early {
    fn from(error: Error) -> Early {
        Early::Failed(error.into())
    }
}

impl IntoResponse for Early {
    fn into_response(self) -> Response {
        match self {
            Early::Failed(error) => error.into_response(),
            Early::Relayed(response) => *response,
        }
    }
}

impl FromRequest<Arc<Api>> for Call {
    type Rejection = Early;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<Call, Early> {
        let AnyBody(head, body) = AnyBody::from_request(request, api).await?;
        // The other half is for the envelope and the session's record.
        let bytes_max = api.limits.max_body_bytes / 2;
        if body.len() > bytes_max {
            return Err(too_large(bytes_max).into());
        }
        let parameters = Parameters::of(&head.uri);
        let headers = head.headers.iter().filter_map(|(name, value)| {
            Some((name.as_str().strip_prefix("x-consul-")?, value.to_str().unwrap_or("?")))
        });
        let given = parameters.0.iter().map(|(name, value)| (&**name, &**value));
        given.chain(headers).try_for_each(|(name, value)| check_scope(name, value))?;
        let mut call = Call { api: api.clone(), head, body, parameters };
        call.merge_key_slashes().await?;
        if call.head.method == Method::PUT {
            call.spend_first_index().await?;
        }
        Ok(call)
    }
}

/// Checks a parameter, header or field. Ignoring a datacenter, a namespace or a partition would mix their keys.
fn check_scope(name: &str, value: &str) -> Result<(), ApiError> {
    match name {
        "dc" | "datacenter" if !matches!(value, "" | DATACENTER) => Err(ApiError::new(
            Code::Internal,
            format!("No path to datacenter {value:?}: this one is {DATACENTER}"),
        )),
        "ns" | "namespace" | "partition" if !matches!(value, "" | "default") => {
            Err(not_supported("a namespace or partition"))
        }
        _ => Ok(()),
    }
}

/// Appends JSON, which is indented if it `is_pretty`.
pub(super) fn write_styled(bytes: &mut Vec<u8>, value: &impl Serialize, is_pretty: bool) {
    if !is_pretty {
        return write_json(bytes, value);
    }
    // Writing into a Vec does not fail.
    let _ =
        value.serialize(&mut Serializer::with_formatter(&mut *bytes, PrettyFormatter::with_indent(b"    ")));
    bytes.push(b'\n');
}

impl Call {
    /// A response with status 200.
    pub(super) fn json(&self, body: &impl Serialize) -> Response {
        let mut bytes = Vec::with_capacity(256);
        write_styled(&mut bytes, body, self.parameters.has("pretty"));
        json(bytes.into())
    }

    /// The body, with the names of its fields in lower case. `null` is the default.
    pub(super) fn fields<T: DeserializeOwned + Default>(&self) -> Result<T, ApiError> {
        let json = self.body.trim_prefix("\u{feff}".as_bytes());
        let unreadable = |error| format!("the body cannot be read: {error}");
        let fields = normalized(serde_json::from_slice(json).map_err(unreadable)?)?;
        Ok(serde_json::from_value::<Option<T>>(fields).map_err(unreadable)?.unwrap_or_default())
    }
}

/// Puts the names of all fields into lower case, and checks their scope.
fn normalized(json: Value) -> Result<Value, ApiError> {
    let field = |(mut name, value): (String, Value)| {
        name.make_ascii_lowercase();
        check_scope(&name, value.as_str().unwrap_or_default())?;
        Ok((name, normalized(value)?))
    };
    match json {
        Value::Array(elements) => elements.into_iter().map(normalized).collect(),
        Value::Object(fields) => fields.into_iter().map(field).collect(),
        other => Ok(other),
    }
}

/// The parameters of a query. Of a repeated one, the first counts.
pub(super) struct Parameters(pub Vec<(String, String)>);

impl Parameters {
    pub(super) fn of(uri: &Uri) -> Parameters {
        Parameters(
            url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned().collect(),
        )
    }

    /// Its text, even if that is empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(given, _)| given == name).map(|(_, text)| &**text)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Its text, unless that is empty.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|text| !text.is_empty())
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, String> {
        self.get(name).map(|text| parse_number(name, text, 0)).transpose()
    }

    /// The one of `names` that is given, if any.
    pub(super) fn one_of<'a>(&self, names: &[&'a str]) -> Result<Option<&'a str>, String> {
        let mut given = names.iter().copied().filter(|name| self.has(name));
        match (given.next(), given.next()) {
            (Some(one), Some(other)) => Err(format!("{one} and {other} exclude each other")),
            (one, _) => Ok(one),
        }
    }
}
