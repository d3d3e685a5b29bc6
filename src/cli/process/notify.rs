//! Reports a node's state to the service manager that started it (`sd_notify`, for `Type=notify` of systemd).
//!
//! `READY=1` means that the node has loaded its data and listens, not that `/ready` returns 200. That needs other machines, and
//! whoever starts them one after the other would wait at the first forever. `STATUS` follows `/ready`.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The variable that names the manager's socket. Nodes that are children of a service must not inherit it.
pub(crate) const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// Time between two checks whether the status has changed.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time that a manager which does not read its socket can delay a stop.
const STOPPING_WAIT_MAX: Duration = Duration::from_secs(1);

/// Reports that the node has started, and then each change of `status`.
pub(crate) async fn report_running(status: impl Fn() -> String) -> ! {
    let mut last = status();
    let mut is_heard = send(Some(NotifyState::Ready), &last).await;
    while is_heard {
        sleep(STATUS_INTERVAL).await;
        let current = status();
        if current != last {
            is_heard = send(None, &current).await;
            last = current;
        }
    }
    std::future::pending().await
}

/// Reports that the node has begun to stop.
pub(crate) async fn report_stopping() {
    let _ = timeout(STOPPING_WAIT_MAX, send(Some(NotifyState::Stopping), "stopping")).await;
}

/// Returns false if there is no manager, or if it cannot be reached.
async fn send(event: Option<NotifyState<'static>>, status: &str) -> bool {
    let Some(socket) = std::env::var_os(NOTIFY_SOCKET).filter(|socket| !socket.is_empty()) else {
        return false;
    };
    // A status may quote another node, and a line break would begin another assignment.
    let status = status.replace(char::is_control, " ");
    // Sending blocks while the socket's queue is full.
    let sending = spawn_blocking(move || {
        sd_notify::notify(&Vec::from_iter(event.into_iter().chain([NotifyState::Status(&status)])))
    });
    let sent = sending.await.map_err(std::io::Error::other).flatten();
    if let Err(error) = &sent {
        tracing::warn!(%error, "cannot notify the service manager at {NOTIFY_SOCKET}={}", socket.display());
    }
    sent.is_ok()
}
