//! A proxy between nodes that repeats their messages late and out of order, answers by itself as a gateway does, and loses
//! answers. It stands before one node, on loopback, and the node names it as the address where others reach it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::tasks::Tasks;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// How late a repeated message may come.
const LATE_MS_MAX: u64 = 3_000;

/// How often it does what, in per mille of all messages.
#[derive(Clone, Copy)]
pub(crate) struct Mischief {
    /// Sends the message once more, at once or late.
    pub(crate) repeats: u32,
    /// Answers by itself; whether the message is passed on, at once or late, is a matter of chance.
    pub(crate) answers: u32,
    /// Passes the message on and closes the connection instead of answering.
    pub(crate) drops: u32,
}

pub(crate) type Rewrite = Arc<dyn Fn(&[u8], Vec<u8>) -> Vec<u8> + Send + Sync>;

/// What it has done.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) messages: AtomicU64,
    pub(crate) repeated: AtomicU64,
    pub(crate) answered: AtomicU64,
    pub(crate) dropped: AtomicU64,
}

impl Counts {
    /// Messages, and those repeated, answered by a proxy, and left without an answer.
    pub(crate) fn all(&self) -> [u64; 4] {
        [&self.messages, &self.repeated, &self.answered, &self.dropped].map(|n| n.load(Ordering::Relaxed))
    }
}

/// Proxies of several nodes. They end when this is dropped.
pub(crate) struct Proxies {
    runtime: tokio::runtime::Runtime,
    tasks: Tasks,
    is_calm: Arc<AtomicBool>,
    pub(crate) counts: Arc<Counts>,
}

impl Proxies {
    pub(crate) fn new() -> Proxies {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let (is_calm, counts) = (Arc::new(AtomicBool::new(false)), Arc::default());
        Proxies { runtime: runtime.unwrap(), tasks: Tasks::new(), is_calm, counts }
    }

    /// Starts one before the node at `to`; returns its address.
    pub(crate) fn before(&self, to: SocketAddr, mischief: Mischief) -> SocketAddr {
        self.start(to, mischief, Arc::new(|_, response| response))
    }

    /// Starts one that passes every message on, and responds with what `rewrite` makes of the request and its response.
    pub(crate) fn rewriting(&self, to: SocketAddr, rewrite: Rewrite) -> SocketAddr {
        self.start(to, Mischief { repeats: 0, answers: 0, drops: 0 }, rewrite)
    }

    fn start(&self, to: SocketAddr, mischief: Mischief, rewrite: Rewrite) -> SocketAddr {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let addr = listener.local_addr().unwrap();
        let proxy = Proxy {
            to,
            mischief,
            rewrite,
            tasks: self.tasks.clone(),
            is_calm: self.is_calm.clone(),
            counts: self.counts.clone(),
        };
        let _entered = self.runtime.enter();
        self.tasks.spawn("proxy", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let proxy = proxy.clone();
                proxy.tasks.clone().spawn("proxied connection", async move {
                    // A connection that breaks is nothing that the test would want to know of.
                    let _ = proxy.serve(stream).await;
                });
            }
        });
        addr
    }

    /// From here on messages pass as they are. What was to come late still comes.
    pub(crate) fn calm_down(&self) {
        self.is_calm.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone)]
struct Proxy {
    to: SocketAddr,
    mischief: Mischief,
    rewrite: Rewrite,
    tasks: Tasks,
    is_calm: Arc<AtomicBool>,
    counts: Arc<Counts>,
}

impl Proxy {
    async fn serve(&self, stream: TcpStream) -> std::io::Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        let mut onward: Option<BufReader<TcpStream>> = None;
        loop {
            let request = read_message(&mut stream).await?;
            self.counts.messages.fetch_add(1, Ordering::Relaxed);
            let is_calm = self.is_calm.load(Ordering::Relaxed);
            let happens = |per_mille: u32, count: &AtomicU64| {
                let happens = !is_calm && fastrand::u32(..1_000) < per_mille;
                count.fetch_add(u64::from(happens), Ordering::Relaxed);
                happens
            };
            if happens(self.mischief.repeats, &self.counts.repeated) {
                self.send_later(request.clone());
            }
            if happens(self.mischief.answers, &self.counts.answered) {
                if fastrand::bool() {
                    self.send_later(request);
                }
                stream.get_mut().write_all(gateways_answer().as_bytes()).await?;
                continue;
            }
            let mut next = match onward.take() {
                Some(next) => next,
                None => BufReader::new(TcpStream::connect(self.to).await?),
            };
            next.get_ref().set_nodelay(true)?;
            next.get_mut().write_all(&request).await?;
            let answer = read_message(&mut next).await?;
            if happens(self.mischief.drops, &self.counts.dropped) {
                return Ok(());
            }
            stream.get_mut().write_all(&(self.rewrite)(&request, answer)).await?;
            onward = Some(next);
        }
    }

    /// Sends a copy on its way, on a connection of its own: some at once, some so late that all time-outs are over.
    fn send_later(&self, request: Vec<u8>) {
        let late_ms = if fastrand::bool() { fastrand::u64(..20) } else { fastrand::u64(..LATE_MS_MAX) };
        let to = self.to;
        self.tasks.spawn("repeated message", async move {
            sleep(Duration::from_millis(late_ms)).await;
            let repeat = async {
                let mut stream = BufReader::new(TcpStream::connect(to).await?);
                stream.get_mut().write_all(&request).await?;
                read_message(&mut stream).await
            };
            // Nobody waits for the answer.
            let _ = repeat.await;
        });
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        self.tasks.cancel();
        self.runtime.block_on(self.tasks.join(Duration::ZERO));
    }
}

/// What gateways say for a peer that they have given up on, or cannot reach.
fn gateways_answer() -> String {
    let (status, body) = fastrand::choice([
        ("504 Gateway Timeout", r#"{"error":"Gateway Timeout","message":"upstream request timeout"}"#),
        ("502 Bad Gateway", r#"{"error":"unavailable","message":"no healthy upstream"}"#),
        ("503 Service Unavailable", "<html>upstream connect error</html>"),
    ])
    .unwrap();
    let length = body.len();
    format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}")
}

/// A whole request or answer: its head, and a body of the length that the head says, or its chunks.
async fn read_message(stream: &mut BufReader<TcpStream>) -> std::io::Result<Vec<u8>> {
    let (mut message, mut length, mut is_chunked) = (Vec::new(), 0, false);
    loop {
        let start = message.len();
        if stream.read_until(b'\n', &mut message).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let line = String::from_utf8_lossy(&message[start..]).to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().map_err(std::io::Error::other)?;
        }
        is_chunked |= line.starts_with("transfer-encoding: chunked");
        // As every proxy does that is not told to pass upgrades on.
        if line.starts_with("upgrade:") || line.starts_with("connection: upgrade") {
            message.truncate(start);
        }
        if line.trim_end().is_empty() {
            break;
        }
    }
    let start = message.len();
    message.resize(start + length, 0);
    stream.read_exact(&mut message[start..]).await?;
    while is_chunked && !message.ends_with(b"\r\n0\r\n\r\n") {
        message.push(stream.read_u8().await?);
    }
    Ok(message)
}
