//! Writes log lines to stderr: a bounded queue, and the one thread that writes.
//!
//! Logging never blocks the process. A task adds its line to the queue and continues. If the queue is full because
//! nobody reads the pipe, or the line cannot be written because the disk is full or the pipe is closed, the line is
//! dropped and counted, and the number is logged once writing works again.
//!
//! `tracing-appender` does not fit: it counts no failed writes, bounds its queue in lines and not in bytes, and with a full queue
//! prints to stdout at exit, which blocks if that is the same pipe.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::repeats::{RepeatSummary, Repeats};

/// Bytes of lines that wait to be written. Lines that do not fit are dropped and counted.
const LOG_QUEUE_BYTES_MAX: usize = 1 << 20;
/// The time in which a repeated line is written at most once.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// The longest wait for the last lines to be written when the process ends.
pub(super) const FLUSH_MAX: Duration = Duration::from_millis(500);

/// The texts of lines. All of these functions are called with a lock held, and do nothing but format.
pub(super) trait LineFormat: Send + 'static {
    /// The line with the current time, and a line break at its end.
    fn stamp(&self, line: &str) -> Vec<u8>;
    /// A line, without time, about a line that was repeated.
    fn repeated(&self, summary: &RepeatSummary, interval: Duration) -> String;
    /// A line, without time, about lines that were dropped.
    fn dropped(&self, count: u64) -> String;
}

/// The number of times that the same line is written before it is only counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Burst {
    /// Always: nothing is counted.
    Unlimited,
    /// This many times.
    Max(u32),
}

/// The way to the log. Cheap to clone.
#[derive(Clone)]
pub(super) struct LineWriter(Arc<WriterState>);

struct WriterState {
    queue: Mutex<Queue>,
    /// There is a line to write.
    pushed: Condvar,
    /// Nothing is left to write.
    drained: Condvar,
}

struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Dropped lines that are not reported in the log yet.
    dropped: u64,
    is_writing: bool,
    repeats: Repeats,
    format: Box<dyn LineFormat>,
}

impl Queue {
    fn push(&mut self, line: &str) {
        let bytes = self.format.stamp(line);
        if self.bytes + bytes.len() > LOG_QUEUE_BYTES_MAX {
            self.dropped += 1;
            return;
        }
        self.bytes += bytes.len();
        self.lines.push_back(bytes);
    }

    fn push_summaries(&mut self, summaries: Vec<RepeatSummary>) {
        for summary in summaries {
            let line = self.format.repeated(&summary, LOG_REPEAT_INTERVAL);
            self.push(&line);
        }
    }
}

impl LineWriter {
    /// Writes to this process's stderr, whose lock it does not take: whoever waits for that lock would wait as long as a
    /// pipe is full.
    pub(super) fn stderr(format: impl LineFormat) -> io::Result<LineWriter> {
        let stderr = std::fs::File::from(io::stderr().as_fd().try_clone_to_owned()?);
        LineWriter::start(stderr, format)
    }

    /// Starts the thread that writes to `out`.
    fn start(out: impl Write + Send + 'static, format: impl LineFormat) -> io::Result<LineWriter> {
        let queue = Queue {
            lines: VecDeque::new(),
            bytes: 0,
            dropped: 0,
            is_writing: false,
            repeats: Repeats::new(LOG_REPEAT_INTERVAL),
            format: Box::new(format),
        };
        let shared = Arc::new(WriterState {
            queue: Mutex::new(queue),
            pushed: Condvar::new(),
            drained: Condvar::new(),
        });
        let writing = shared.clone();
        std::thread::Builder::new().name("log".into()).spawn(move || writing.write_all(out))?;
        Ok(LineWriter(shared))
    }

    /// Takes a line without its line break. Never waits for the output, and never fails.
    pub(super) fn line(&self, line: &str, burst: Burst) {
        let mut queue = self.0.queue.lock();
        if let Burst::Max(burst) = burst
            && !queue.repeats.admit(line, burst, Instant::now())
        {
            // Wakes the thread, which reports the dropped line.
            self.0.pushed.notify_one();
            return;
        }
        queue.push(line);
        drop(queue);
        self.0.pushed.notify_one();
    }

    /// Waits until everything is written, at most [`FLUSH_MAX`]: the end of a process does not wait for a blocked pipe.
    pub(super) fn flush(&self) {
        let mut queue = self.0.queue.lock();
        let summaries = queue.repeats.take_all();
        queue.push_summaries(summaries);
        self.0.pushed.notify_one();
        let give_up = Instant::now() + FLUSH_MAX;
        while (!queue.lines.is_empty() || queue.is_writing)
            && !self.0.drained.wait_until(&mut queue, give_up).timed_out()
        {}
    }
}

impl WriterState {
    fn write_all(&self, out: impl Write) {
        let mut output = LineOutput { out, is_torn: false };
        loop {
            let line = self.next();
            let is_written = output.write(&line);
            // Told where the gap is: before the next line that comes through.
            let notice = {
                let mut queue = self.queue.lock();
                queue.dropped += u64::from(!is_written);
                let is_time = is_written && queue.dropped > 0 && queue.lines.is_empty();
                let count = if is_time { std::mem::take(&mut queue.dropped) } else { 0 };
                (count > 0).then(|| (count, queue.format.stamp(&queue.format.dropped(count))))
            };
            if let Some((count, line)) = notice
                && !output.write(&line)
            {
                self.queue.lock().dropped += count;
            }
        }
    }

    /// Waits for the next line, and meanwhile for the end of intervals.
    fn next(&self) -> Vec<u8> {
        let mut queue = self.queue.lock();
        queue.is_writing = false;
        loop {
            let due = queue.repeats.take_due(Instant::now());
            queue.push_summaries(due);
            if let Some(line) = queue.lines.pop_front() {
                queue.bytes -= line.len();
                queue.is_writing = true;
                return line;
            }
            self.drained.notify_all();
            match queue.repeats.next_due() {
                Some(due) => drop(self.pushed.wait_until(&mut queue, due)),
                None => self.pushed.wait(&mut queue),
            }
        }
    }
}

/// The output that lines are written to.
struct LineOutput<W> {
    out: W,
    /// The last line was cut off: the next one needs a line of its own.
    is_torn: bool,
}

impl<W: Write> LineOutput<W> {
    /// Writes a line; returns whether it is out.
    fn write(&mut self, line: &[u8]) -> bool {
        if self.is_torn && self.write_bytes(b"\n").is_err() {
            return false;
        }
        self.is_torn = false;
        match self.write_bytes(line) {
            Ok(()) => true,
            Err(written) => {
                self.is_torn = written > 0;
                false
            }
        }
    }

    /// Writes all bytes, or returns how many came through before it failed.
    fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), usize> {
        let mut written = 0;
        while written < bytes.len() {
            match self.out.write(&bytes[written..]) {
                Ok(0) => return Err(written),
                Ok(count) => written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(written),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const TIME_LIMIT: Duration = Duration::from_secs(20);

    struct Plain;

    impl LineFormat for Plain {
        fn stamp(&self, line: &str) -> Vec<u8> {
            format!("{line}\n").into_bytes()
        }
        fn repeated(&self, summary: &RepeatSummary, _: Duration) -> String {
            format!("{} x{}", summary.line, summary.count)
        }
        fn dropped(&self, count: u64) -> String {
            format!("{count} dropped")
        }
    }

    /// An output that does as it is told: it announces each line, and waits for what to do with it.
    struct Told {
        seen: Sender<String>,
        orders: Receiver<io::Result<usize>>,
    }

    impl Write for Told {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.seen.send(String::from_utf8_lossy(bytes).into_owned());
            self.orders.recv().unwrap_or(Ok(bytes.len())).map(|count| count.min(bytes.len()))
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn told() -> (LineWriter, Receiver<String>, Sender<io::Result<usize>>) {
        let ((seen, lines), (order, orders)) = (channel(), channel());
        (LineWriter::start(Told { seen, orders }, Plain).unwrap(), lines, order)
    }

    fn full() -> io::Error {
        io::Error::from(ErrorKind::StorageFull)
    }

    /// Shows G9.
    #[test]
    fn a_line_that_cannot_be_written_is_counted_and_told_later() {
        let (writer, lines, order) = told();
        for nth in 1..=3 {
            writer.line(&format!("line {nth}"), Burst::Unlimited);
            assert_eq!(lines.recv_timeout(TIME_LIMIT).unwrap(), format!("line {nth}\n"));
            order.send(if nth < 3 { Err(full()) } else { Ok(usize::MAX) }).unwrap();
        }
        assert_eq!(lines.recv_timeout(TIME_LIMIT).unwrap(), "2 dropped\n");
        order.send(Ok(usize::MAX)).unwrap();
        writer.flush();
    }

    #[test]
    fn a_line_that_was_cut_off_does_not_run_into_the_next() {
        let (writer, lines, order) = told();
        writer.line("cut off", Burst::Unlimited);
        order.send(Ok(3)).unwrap();
        order.send(Err(full())).unwrap();
        drop(order);
        writer.line("whole", Burst::Unlimited);
        let all: Vec<String> = (0..5).map(|_| lines.recv_timeout(TIME_LIMIT).unwrap()).collect();
        assert_eq!(all, ["cut off\n", " off\n", "\n", "whole\n", "1 dropped\n"]);
    }

    #[test]
    fn an_output_that_blocks_stops_nobody_and_costs_bounded_memory() {
        let (writer, lines, order) = told();
        let line = "x".repeat(1023);
        let count = 4 * LOG_QUEUE_BYTES_MAX / 1024;
        for _ in 0..count {
            writer.line(&line, Burst::Unlimited);
        }
        assert!(writer.0.queue.lock().bytes <= LOG_QUEUE_BYTES_MAX);
        let before = Instant::now();
        writer.flush();
        assert!(before.elapsed() < TIME_LIMIT, "the end waits only so long");
        // It is read again: what was kept arrives, and how much was not.
        drop(order);
        let mut arrived = 0;
        let notice = loop {
            match lines.recv_timeout(TIME_LIMIT).unwrap() {
                same if same.len() == 1024 => arrived += 1,
                other => break other,
            }
        };
        assert_eq!(notice, format!("{} dropped\n", count - arrived));
    }

    #[test]
    fn repetitions_are_counted_and_the_rest_is_told_at_the_end() {
        let (writer, lines, order) = told();
        drop(order);
        for _ in 0..100 {
            writer.line("refused", Burst::Max(1));
        }
        writer.line("over", Burst::Max(1));
        writer.flush();
        assert_eq!(lines.try_iter().collect::<Vec<_>>(), ["refused\n", "over\n", "refused x99\n"]);
    }
}
