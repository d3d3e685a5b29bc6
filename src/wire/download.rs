//! A long answer, read chunk by chunk: a backup that a command saves, or what a follower passes on from its leader.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::raw::{self, Failure, Token, is_unsent, with_query};
use reqwest::{Client, RequestBuilder, Response};

use super::client::{CONNECT_TIMEOUT, Credentials, builder, chain};

/// The time for which an unused connection is kept. It takes one of the other node's `MAX_CONNECTIONS`.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(15);

/// An answer that is being read.
pub(crate) struct Download(pub(super) Response);

/// The answer of a node to the request.
pub(crate) enum Downloaded {
    /// 200: the rest is to be read.
    Begun(Download),
    /// Anything else, whole.
    Refused(raw::Response),
}

impl Downloaded {
    pub(super) async fn of(response: Response) -> Result<Downloaded, Failure> {
        let status = response.status().as_u16();
        if status == 200 {
            return Ok(Downloaded::Begun(Download(response)));
        }
        let body = response.bytes().await.map_err(|error| Failure::NoResponse(chain(&error)))?;
        Ok(Downloaded::Refused(raw::Response::new(status, body)))
    }
}

impl Download {
    /// `GET url`, with query parameters, which are escaped here. Gives up when nothing comes for `idle_timeout`, however long the whole
    /// takes.
    pub(crate) async fn start(
        url: &str,
        query: &[(&str, &str)],
        credentials: &Credentials,
        idle_timeout: Duration,
    ) -> Result<Downloaded, Failure> {
        let url = with_query(&credentials.url(url), query)?;
        Downloaded::of(send(credentials, client(credentials, idle_timeout)?.get(url)).await?).await
    }

    /// The next bytes; `None` after the last. An answer that is cut off is an error.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.0.chunk().await.map_err(|error| chain(&error))
    }

    /// All of the rest.
    pub(crate) async fn bytes(self) -> Result<Bytes, String> {
        self.0.bytes().await.map_err(|error| chain(&error))
    }
}

pub(super) fn client(credentials: &Credentials, idle_timeout: Duration) -> Result<Client, Failure> {
    let client = builder(credentials).and_then(|builder| {
        let builder = builder.connect_timeout(CONNECT_TIMEOUT).read_timeout(idle_timeout);
        builder.pool_idle_timeout(UNUSED_TIME_MAX).build().map_err(|error| error.to_string())
    });
    client.map_err(Failure::NotSent)
}

pub(super) async fn send(credentials: &Credentials, request: RequestBuilder) -> Result<Response, Failure> {
    Token::send(credentials.token.as_ref(), request).await.map_err(|error| match is_unsent(&error) {
        true => Failure::NotSent(chain(&error)),
        false => Failure::NoResponse(chain(&error)),
    })
}
