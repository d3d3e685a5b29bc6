//! A slow, long way to a node: a proxy that its peers talk through, because the node advertises it.
//!
//! Each direction lets that many bytes a second through, for all connections together, and delivers them after a delay.
//! It holds little back beside that: who sends too much waits, as on a real link.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::tasks::Tasks;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::processes::Process;

/// What a direction takes at a time: what a small message waits for behind a large one.
const CHUNK_BYTES: usize = 16 << 10;
/// Chunks of one connection that are on their way. Enough for 10 MB/s at 150 ms.
const CHUNKS_ON_THE_WAY: usize = 128;
/// Bytes that the system takes for the proxy before it reads them, about.
const BUFFER_BYTES: u32 = 64 << 10;

/// One direction, shared by its connections.
#[derive(Default)]
struct Direction {
    /// When what was taken last has passed.
    free_at: Mutex<Option<Instant>>,
}

/// How slow and long the way is now. Zero bytes a second mean no limit.
#[derive(Default)]
struct Way {
    bytes_per_second: AtomicU64,
    delay_us: AtomicU64,
}

/// The way to one node. It ends with this.
pub(crate) struct SlowLink {
    addr: SocketAddr,
    way: Arc<Way>,
    _runtime: tokio::runtime::Runtime,
}

impl SlowLink {
    /// A way to `node` that is neither slow nor long yet; `node` advertises it from its next start on.
    pub(crate) fn to(node: &mut Process) -> SlowLink {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        let (listener, addr) = runtime.block_on(async {
            socket.set_recv_buffer_size(BUFFER_BYTES).unwrap();
            socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
            let listener = socket.listen(1024).unwrap();
            let addr = listener.local_addr().unwrap();
            (listener, addr)
        });
        let (way, target) = (Arc::new(Way::default()), node.addr());
        let tasks = Tasks::new();
        let connections = tasks.clone();
        runtime.block_on(async {
            let way = way.clone();
            tasks.spawn("accept", async move { accept(listener, target, way, connections).await });
        });
        node.set("ADVERTISE", &addr.to_string());
        SlowLink { addr, way, _runtime: runtime }
    }

    /// Where peers connect to.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// From now on it lets that many bytes a second through; 0 means all.
    pub(crate) fn limit(&self, bytes_per_second: u64) {
        self.way.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// From now on a round trip takes so long.
    pub(crate) fn round_trip(&self, round_trip: Duration) {
        self.way.delay_us.store(round_trip.as_micros() as u64 / 2, Ordering::Relaxed);
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, way: Arc<Way>, tasks: Tasks) {
    let (there, back) = (Arc::new(Direction::default()), Arc::new(Direction::default()));
    while let Ok((near, _)) = listener.accept().await {
        let (way, there, back) = (way.clone(), there.clone(), back.clone());
        tasks.spawn("connection", async move {
            // A node that does not listen refuses: so does the way to it, by closing.
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_recv_buffer_size(BUFFER_BYTES).unwrap();
            let Ok(far) = socket.connect(target).await else { return };
            let (near_in, near_out) = split(near);
            let (far_in, far_out) = split(far);
            tokio::select! {
                () = pump(near_in, far_out, &way, &there) => {}
                () = pump(far_in, near_out, &way, &back) => {}
            }
        });
    }
}

fn split(stream: TcpStream) -> (tokio::net::tcp::OwnedReadHalf, tokio::net::tcp::OwnedWriteHalf) {
    stream.set_nodelay(true).unwrap();
    stream.into_split()
}

/// Carries bytes until one end closes.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    way: &Way,
    direction: &Direction,
) {
    let (send, mut receive) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_ON_THE_WAY);
    let take_in = async {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = from.read(&mut chunk).await {
            let passed_at = {
                let rate = way.bytes_per_second.load(Ordering::Relaxed);
                let takes = (count as u64 * 1_000_000).checked_div(rate).unwrap_or(0);
                let mut free_at = direction.free_at.lock();
                let passed_at =
                    free_at.unwrap_or_else(Instant::now).max(Instant::now()) + Duration::from_micros(takes);
                *free_at = Some(passed_at);
                passed_at
            };
            sleep_until(passed_at).await;
            let arrives_at = passed_at + Duration::from_micros(way.delay_us.load(Ordering::Relaxed));
            if send.send((arrives_at, chunk[..count].to_vec())).await.is_err() {
                return;
            }
        }
        drop(send);
    };
    let give_out = async {
        while let Some((arrives_at, chunk)) = receive.recv().await {
            sleep_until(arrives_at).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };
    tokio::pin!(take_in);
    tokio::select! {
        () = give_out => {}
        // What is on its way when one end closes is lost with it.
        () = &mut take_in => {}
    }
}
