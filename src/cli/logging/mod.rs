//! The log of a node: from events to lines, as text or as JSON, on stderr.
//!
//! [`writer`] handles lines that cannot be written, and [`repeats`] finds repetitions. This module owns the format, and
//! which events are limited: warnings of lasting conditions have the target [`REPEATED`] and are written once per
//! interval; other lines of the level INFO and above may be repeated a few times.

mod repeats;
mod writer;

use std::fmt;
use std::io::{self, IsTerminal};
use std::sync::LazyLock;
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use self::repeats::RepeatSummary;
use self::writer::{Burst, LineFormat, LineWriter};
use super::CliError;
use crate::config::{LogFormat, format_duration};
use crate::observe::{AUDIT, REPEATED};

/// The number of equal lines that are written per interval, if their level is INFO or above and they are not marked with [`REPEATED`].
const EQUAL_LINES_MAX: u32 = 5;
/// Only openraft's errors are logged by default. It warns of every message that a member does not answer.
/// `LOG=openraft=…` shows more.
const OPENRAFT_LOG: &str = "openraft=error";

/// Prints the warnings of a [migration](crate::migration), for a command that reads stored data and has no log.
pub(super) fn print_migrations() {
    let lines = tracing_subscriber::fmt().with_writer(io::stderr).log_internal_errors(false);
    let lines = lines.with_ansi(false).with_target(false).with_level(false).without_time();
    let only_migrations = Targets::new().with_target(crate::migration::WARNINGS, LevelFilter::WARN);
    // It fails only if there is a log already.
    let _ = lines.finish().with(only_migrations).try_init();
}

/// The running log. Cheap to clone.
#[derive(Clone)]
pub(super) struct Logger {
    writer: LineWriter,
    lines: Lines,
}

impl Logger {
    /// Starts the log of a node; `filter` is the value of `LOG`. From then on panics are logged as errors, and a violated invariant ends the
    /// process.
    pub(super) fn start(filter: &str, format: LogFormat) -> Result<Logger, CliError> {
        let text = match filter.contains("openraft") {
            true => filter.to_owned(),
            false => format!("{OPENRAFT_LOG},{filter}"),
        };
        let env_filter = EnvFilter::try_new(&text)
            .map_err(|error| CliError::Usage(format!("LOG={filter}: {error} (for example LOG=info)")))?;
        let cannot_start =
            |error: &dyn fmt::Display| CliError::Failed(format!("cannot start the log: {error}"));
        let is_terminal = io::stderr().is_terminal();
        let lines = Lines { format, has_colours: is_terminal && format == LogFormat::Text };
        let writer = LineWriter::stderr(lines).map_err(|error| cannot_start(&error))?;
        let log = Logger { writer, lines };
        // The time is added to a line later, because repeated lines are found by comparing the rest.
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(env_filter)
            .with_writer(EventLog(log.clone()))
            .with_ansi(lines.has_colours)
            .with_target(false)
            .log_internal_errors(false)
            .without_time();
        match format {
            LogFormat::Text => subscriber.try_init(),
            LogFormat::Json => subscriber
                .json()
                .flatten_event(true)
                .with_current_span(false)
                .with_span_list(false)
                .try_init(),
        }
        .map_err(|error| cannot_start(&error))?;
        // The default hook writes to stderr, and blocks while nobody reads it.
        let logger = log.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let text = panic.to_string().replace('\n', " ");
            if !names_invariant(panic.payload_as_str().unwrap_or_default()) {
                tracing::error!("{text}");
                return;
            }
            // Nothing more may be answered or stored on top of what is wrong, so there is no graceful stop.
            logger.log_exit(&format!("an invariant is violated, the node stops: {text}"));
            logger.flush();
            std::process::abort();
        }));
        Ok(log)
    }

    /// Logs why the process ends, whatever the filter says.
    pub(super) fn log_exit(&self, message: &str) {
        self.writer.line(&self.lines.error(message), Burst::Unlimited);
    }

    /// Waits, but not long, until everything that was logged is written.
    pub(super) fn flush(&self) {
        self.writer.flush();
    }
}

/// Whether an assertion's message begins with the id of an invariant, as `Q4: …` does.
fn names_invariant(message: &str) -> bool {
    let own = message.strip_prefix("assertion `left ").and_then(|rest| rest.split_once("` failed: "));
    let id = own.map_or(message, |(_, own)| own).split_once(": ").map_or("", |(id, _)| id);
    let number = id.strip_prefix(['G', 'Q', 'R']).unwrap_or_default();
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// The lines of a command that runs nodes: its own and theirs, as they are.
static PLAIN: LazyLock<io::Result<LineWriter>> = LazyLock::new(|| LineWriter::stderr(PlainLines));

/// Writes a line to stderr, after those before it. Never waits and never fails, as the log of a node.
pub(super) fn plain_line(line: &str) {
    if let Ok(writer) = &*PLAIN {
        writer.line(line, Burst::Unlimited);
    }
}

/// Waits, but not long, until all plain lines are written.
pub(super) fn flush_plain_lines() {
    if let Ok(writer) = &*PLAIN {
        writer.flush();
    }
}

struct PlainLines;

impl LineFormat for PlainLines {
    fn stamp(&self, line: &str) -> Vec<u8> {
        format!("{line}\n").into_bytes()
    }

    fn repeated(&self, summary: &RepeatSummary, _: Duration) -> String {
        summary.line.clone()
    }

    fn dropped(&self, count: u64) -> String {
        format!("({count} lines were dropped: they could not be written, or not fast enough)")
    }
}

/// The way of tracing's events to the log.
struct EventLog(Logger);

/// One event on its way.
struct EventLine {
    writer: LineWriter,
    burst: Burst,
}

impl<'a> MakeWriter<'a> for EventLog {
    type Writer = EventLine;

    fn make_writer(&'a self) -> EventLine {
        EventLine { writer: self.0.writer.clone(), burst: Burst::Unlimited }
    }

    fn make_writer_for(&'a self, event: &tracing::Metadata<'_>) -> EventLine {
        let burst = match event.target() {
            REPEATED => Burst::Max(1),
            AUDIT => Burst::Unlimited,
            _ if *event.level() <= tracing::Level::INFO => Burst::Max(EQUAL_LINES_MAX),
            _ => Burst::Unlimited,
        };
        EventLine { burst, ..self.make_writer() }
    }
}

impl io::Write for EventLine {
    /// Takes a whole line: that is how events arrive.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.line(String::from_utf8_lossy(bytes).trim_end_matches('\n'), self.burst);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lines of one of the two formats.
#[derive(Clone, Copy)]
struct Lines {
    format: LogFormat,
    has_colours: bool,
}

impl Lines {
    fn error(self, message: &str) -> String {
        match self.format {
            LogFormat::Text => format!("ERROR {message}"),
            LogFormat::Json => serde_json::json!({"level": "ERROR", "message": message}).to_string(),
        }
    }

    /// A line of this program's own, not of an event.
    fn warning(self, message: &str, name: &str, count: u64) -> String {
        match self.format {
            LogFormat::Text => format!(" WARN {message} {name}={count}"),
            LogFormat::Json => format!("{{\"level\":\"WARN\",\"message\":\"{message}\",\"{name}\":{count}}}"),
        }
    }
}

impl LineFormat for Lines {
    fn stamp(&self, line: &str) -> Vec<u8> {
        let mut time = String::new();
        // Formatting into memory cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));
        match (self.format, line.strip_prefix('{')) {
            (LogFormat::Json, Some(rest)) => format!("{{\"timestamp\":\"{time}\",{rest}\n"),
            _ if self.has_colours => format!("\x1b[2m{time}\x1b[0m {line}\n"),
            _ => format!("{time} {line}\n"),
        }
        .into_bytes()
    }

    fn repeated(&self, summary: &RepeatSummary, interval: Duration) -> String {
        let RepeatSummary { line, count, total } = summary;
        let interval = format_duration(interval);
        match (self.format, line.strip_suffix('}')) {
            (LogFormat::Json, Some(rest)) => {
                format!("{rest},\"repeated\":{count},\"occurrences\":{total},\"interval\":\"{interval}\"}}")
            }
            _ if *count == 0 => format!("{line} (over: not repeated for {interval}, {total} times in all)"),
            _ => format!("{line} (repeated {count} times within {interval})"),
        }
    }

    fn dropped(&self, count: u64) -> String {
        self.warning("log lines were dropped: they could not be written, or not fast enough", "lines", count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(format: LogFormat, line: &str) -> String {
        String::from_utf8(Lines { format, has_colours: false }.stamp(line)).unwrap()
    }

    #[test]
    fn a_line_begins_with_the_time_and_json_stays_json() {
        let line = text(LogFormat::Text, " INFO listening");
        assert!(line.ends_with("Z  INFO listening\n") && line.starts_with("20"), "{line}");
        let lines = Lines { format: LogFormat::Json, has_colours: false };
        let event = r#"{"level":"WARN","message":"refused","follower":"http://a:1"}"#;
        let repeated = lines
            .repeated(&RepeatSummary { line: event.into(), count: 7, total: 9 }, Duration::from_secs(30));
        for line in [event, &repeated, &lines.dropped(3)] {
            let line = text(LogFormat::Json, line);
            let value: serde_json::Value = serde_json::from_str(&line).unwrap();
            assert_eq!(value["level"], "WARN", "{line}");
            assert!(value["timestamp"].as_str().is_some_and(|time| time.ends_with('Z')), "{line}");
        }
    }

    #[test]
    fn a_message_with_the_id_of_an_invariant_is_recognized() {
        let equal = "assertion `left == right` failed: Q9: a version is skipped\n  left: 1\n right: 2";
        for message in ["R54: a committed entry would be replaced", "G2: too many", equal] {
            assert!(names_invariant(message), "{message}");
        }
        let bare = "assertion `left == right` failed\n  left: 1\n right: 2";
        for message in ["", "Q: x", "Q4 x", "X4: x", "R5x: y", "no entry: R5: y", bare] {
            assert!(!names_invariant(message), "{message}");
        }
    }

    /// The name of the test that is the process of the next one.
    const VIOLATOR: &str = "cli::logging::tests::a_process_with_a_violated_invariant";

    /// Does nothing unless [`a_violated_invariant_ends_the_process_at_once`] starts it.
    #[test]
    #[ignore = "ends its process"]
    fn a_process_with_a_violated_invariant() {
        let _log = Logger::start("off", LogFormat::Text).unwrap_or_else(|_| panic!("no log"));
        let thread = std::thread::spawn(|| assert_eq!(1, 2, "Q9: on purpose"));
        assert!(thread.join().is_err());
        println!("the process goes on");
    }

    /// Its thread alone ended before, and the node went on with what was wrong.
    #[test]
    fn a_violated_invariant_ends_the_process_at_once() {
        let output = std::process::Command::new(std::env::current_exe().expect("the path of this test"))
            .args(["--exact", VIOLATOR, "--ignored", "--nocapture"])
            .output()
            .expect("the test runs as a process");
        let (out, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(!output.status.success() && !out.contains("the process goes on"), "{out}{log}");
        assert!(log.contains("an invariant is violated") && log.contains("Q9: on purpose"), "{log}");
    }

    #[test]
    fn a_summary_repeats_the_line_with_the_count() {
        let lines = Lines { format: LogFormat::Text, has_colours: false };
        let summary = |count| RepeatSummary { line: " WARN refused".into(), count, total: 300 };
        let interval = Duration::from_secs(30);
        assert_eq!(lines.repeated(&summary(299), interval), " WARN refused (repeated 299 times within 30s)");
        let over = lines.repeated(&summary(0), interval);
        assert_eq!(over, " WARN refused (over: not repeated for 30s, 300 times in all)");
    }
}
