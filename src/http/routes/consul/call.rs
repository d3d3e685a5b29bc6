//! A request of a Consul client. Switches count by their presence, unknown parameters are ignored, and fields come in any case.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::Uri;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::not_supported;
use crate::http::Api;
use crate::http::codec::body::too_large;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::query::parse_number;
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
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<Call, ApiError> {
        let AnyBody(head, body) = AnyBody::from_request(request, api).await?;
        // The other half is for the envelope and the session's record.
        let bytes_max = api.limits.max_body_bytes / 2;
        if body.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        let parameters = Parameters::of(&head.uri);
        if let Some(other) = parameters.text("dc").filter(|name| *name != DATACENTER) {
            let message = format!("No path to datacenter {other:?}: this one is {DATACENTER}");
            return Err(ApiError::new(Code::Internal, message));
        }
        check_tenancy([parameters.text("ns"), parameters.text("partition")])?;
        Ok(Call { api: api.clone(), head, body, parameters })
    }
}

/// Ignoring a namespace or a partition would mix their keys.
pub(super) fn check_tenancy(names: [Option<&str>; 2]) -> Result<(), ApiError> {
    let is_default = names.into_iter().flatten().all(|name| matches!(name, "" | "default"));
    if is_default { Ok(()) } else { Err(not_supported("a namespace or partition")) }
}

impl Call {
    /// The body, with the names of its fields in lower case. `null` is the default.
    pub(super) fn fields<T: DeserializeOwned + Default>(&self) -> Result<T, String> {
        let json = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        let fields = serde_json::from_slice(json).map(lower_case).and_then(serde_json::from_value);
        fields.map(Option::unwrap_or_default).map_err(|error| format!("the body cannot be read: {error}"))
    }
}

fn lower_case(json: Value) -> Value {
    match json {
        Value::Array(elements) => elements.into_iter().map(lower_case).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), lower_case(value))).collect()
        }
        other => other,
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
