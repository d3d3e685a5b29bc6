//! What handlers take of a request. Bodies are read within the node's limits, and every rejection is an [`ApiError`].

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::header::EXPECT;
use axum::http::request::Parts;
use futures::FutureExt;
use serde::de::DeserializeOwned;

use super::Api;
use super::codec::body;
use super::codec::error::ApiError;
use super::codec::media_type::{self, MediaType};
use super::middleware::delayed;
use super::turns::SMALL_BYTES_MAX;
use crate::input::Content;

/// A request whose body means nothing. That is read all the same, so that the connection can be used again.
pub(crate) struct NoBody(pub Parts);

/// A body that is said to be JSON, in UTF-8.
pub(crate) struct JsonBody(pub Parts, pub Bytes);

/// A value, as JSON or as text, in UTF-8. Bytes have become the JSON of their envelope.
pub(crate) struct ValueBody(pub Parts, pub Bytes, pub MediaType);

/// A body of any type, as it came.
pub(crate) struct AnyBody(pub Parts, pub Bytes);

/// The parameters of a path.
pub(crate) struct Path<T>(pub T);

impl FromRequest<Arc<Api>> for NoBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<NoBody, ApiError> {
        let (head, body) = request.into_parts();
        body::discard(&head.headers, body, api.limits.header_timeout).await;
        Ok(NoBody(head))
    }
}

impl FromRequest<Arc<Api>> for JsonBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<JsonBody, ApiError> {
        let (mut head, mut body) = request.into_parts();
        read_ahead(api, &mut head, &mut body).await?;
        let (headers, bytes_max) = (&head.headers, api.limits.max_body_bytes);
        let read = |body| {
            body::read(headers, body, bytes_max, api.limits.header_timeout)
                .map(move |read| body::decode(headers, read?, Content::Json, bytes_max))
        };
        let body = api.bodies.read(&head, body, read).await?;
        delayed::check_client(&head).await?;
        Ok(JsonBody(head, body))
    }
}

impl FromRequest<Arc<Api>> for ValueBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<ValueBody, ApiError> {
        let (mut head, mut body) = request.into_parts();
        read_ahead(api, &mut head, &mut body).await?;
        let (headers, bytes_max) = (&head.headers, api.limits.max_body_bytes);
        let kind = match media_type::of_value(headers) {
            Ok(kind) => kind,
            Err(failure) => return Err(body::refuse(headers, body, api.limits.header_timeout, failure).await),
        };
        let decode = move |read: Result<Bytes, ApiError>| match kind {
            MediaType::Bytes => body::wrap(&read?, bytes_max),
            MediaType::Text => body::decode(headers, read?, Content::Text, bytes_max),
            MediaType::Json | MediaType::Unspecified => {
                body::decode(headers, read?, Content::Json, bytes_max)
            }
        };
        let read = |body| read_any(api, &head, body).map(decode);
        let body = api.bodies.read(&head, body, read).await?;
        delayed::check_client(&head).await?;
        Ok(ValueBody(head, body, kind))
    }
}

impl FromRequest<Arc<Api>> for AnyBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<AnyBody, ApiError> {
        let (mut head, mut body) = request.into_parts();
        read_ahead(api, &mut head, &mut body).await?;
        let body = api.bodies.read(&head, body, |body| read_any(api, &head, body)).await?;
        delayed::check_client(&head).await?;
        Ok(AnyBody(head, body))
    }
}

/// A chunked body takes the largest share of the budget, so first find out whether it is small.
async fn read_ahead(api: &Api, head: &mut Parts, body: &mut Body) -> Result<(), ApiError> {
    if body.size_hint().exact().is_none() {
        // Reading sends `100 Continue`.
        head.headers.remove(EXPECT);
        *body = Box::pin(body::read_ahead(std::mem::take(body), SMALL_BYTES_MAX, api.limits.header_timeout))
            .await?;
    }
    Ok(())
}

fn read_any<'a>(
    api: &Api,
    head: &'a Parts,
    body: Body,
) -> impl Future<Output = Result<Bytes, ApiError>> + use<'a> {
    body::read_text(&head.headers, body, api.limits.max_body_bytes, api.limits.header_timeout)
}

impl<T: DeserializeOwned + Send> FromRequestParts<Arc<Api>> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, api: &Arc<Api>) -> Result<Path<T>, ApiError> {
        let path = axum::extract::Path::from_request_parts(head, api).await;
        path.map(|path| Path(path.0)).map_err(|rejection| ApiError::invalid(rejection.body_text()))
    }
}
