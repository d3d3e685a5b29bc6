//! Times the Rust client, on one thread. Valkey gets prepared requests on a bare socket.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use quorate_client::{Client, Consistency};

use super::{Target, check, repeat, small_value, timed};
use crate::requests::{TIME_LIMIT, resp};

const KEY: &str = "rust";

/// A method of the client.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Get,
    Put,
}

/// Returns the calls per second.
pub(super) fn per_second(call: Call, target: &Target) -> Result<f64, String> {
    if target.peer.is_own() { quorate(call, target) } else { valkey(call, target) }
}

fn quorate(call: Call, target: &Target) -> Result<f64, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
    let _context = runtime.enter();
    let builder = Client::builder().urls([format!("http://{}", target.cluster.leader)]);
    let client = builder.consistency(Consistency::Session).build().map_err(text)?;

    let value = small_value();
    let put = || runtime.block_on(client.put(KEY, &value).into_future()).map_err(text);
    let mut last_version = put()?;

    repeat(|| match call {
        Call::Get => {
            let (time, entry) = timed(|| runtime.block_on(client.get(KEY).into_future()));
            let read: String =
                entry.map_err(text)?.ok_or("the key is missing")?.value.parse().map_err(text)?;
            check(read == value, &read).map(|()| time)
        }
        Call::Put => {
            let (time, version) = timed(put);
            let before = std::mem::replace(&mut last_version, version?);
            check(last_version > before, "a write without a new version").map(|()| time)
        }
    })
}

fn valkey(call: Call, target: &Target) -> Result<f64, String> {
    let stream = TcpStream::connect(target.cluster.leader).map_err(text)?;
    stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(TIME_LIMIT))).map_err(text)?;

    // Both requests have a response of two lines.
    let mut lines = BufReader::new(&stream).lines();
    let mut exchange = |request: &str| -> Result<[String; 2], String> {
        (&stream).write_all(request.as_bytes()).map_err(text)?;
        let mut line = || lines.next().ok_or("Valkey has closed the connection")?.map_err(text);
        Ok([line()?, line()?])
    };

    let value = small_value();
    let get = resp(&["GET", KEY]);
    let put = resp(&["SET", KEY, &value]) + &resp(&["WAIT", &target.copies().to_string(), "1000"]);
    exchange(&put)?;

    repeat(|| {
        let (time, response) = timed(|| exchange(if matches!(call, Call::Get) { &get } else { &put }));
        let [first, second] = response?;
        let is_right = match call {
            Call::Get => second == value,
            Call::Put => {
                first == "+OK" && second.trim_start_matches(':').parse().ok() >= Some(target.copies())
            }
        };
        check(is_right, &format!("{first} {second}")).map(|()| time)
    })
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
