//! `quorate top`: the verdict, the nodes and the rates of a cluster in a terminal, as they change. It shows what a node sends at
//! `/api/events`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::api::{Happening, Member, Rates, Status, Writes};
use ratatui::crossterm::event::{Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers, read};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Cell, Paragraph, Row, Table};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::cli::CliError;
use crate::cli::output::{printable, wrap};
use crate::cli::process::signals::StopSignals;
use crate::cli::remote::Target;
use crate::wire::{Credentials, Download, Downloaded};

/// A node sends an event at least every second. After a silence of this length the next node is asked.
const EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause before the next node is asked.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Lines of what has happened that are kept.
const HAPPENINGS_MAX: usize = 100;

#[derive(Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    target: Target,
}

/// The contents of the screen.
#[derive(Debug, Default)]
struct Screen {
    status: Status,
    /// `None` while no leader sends any: the last ones would be stale.
    rates: Option<Rates>,
    /// The newest first.
    happenings: Vec<String>,
    /// Why nothing newer is shown.
    problem: Option<String>,
}

/// Draws until a key ends it.
pub(crate) async fn top(args: TopArgs) -> Result<(), CliError> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(CliError::Usage("top needs a terminal; elsewhere use `quorate status`".into()));
    }
    let credentials = args.target.credentials()?;
    let (sender, keys) = mpsc::channel(1);
    // A thread, because reading a terminal blocks. It ends with the process.
    std::thread::spawn(move || {
        while let Ok(event) = read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    let mut signals = StopSignals::catch()?;
    let terminal = ratatui::try_init();
    let result = match terminal {
        // Ended by a signal alone, it would leave the terminal as it is.
        Ok(mut terminal) => tokio::select! {
            ended = watch(&args.target, &credentials, &mut terminal, keys) => ended,
            _ = signals.next() => Ok(()),
        },
        Err(error) => Err(error),
    };
    ratatui::restore();
    result.map_err(|error| CliError::Failed(format!("cannot draw on this terminal: {error}")))
}

/// Shows the events of the first node that sends some, and goes on to the next one when they end.
async fn watch(
    target: &Target,
    credentials: &Credentials,
    terminal: &mut DefaultTerminal,
    mut keys: mpsc::Receiver<Event>,
) -> io::Result<()> {
    let mut screen = Screen::default();
    for url in target.urls.iter().cycle() {
        let mut text = Vec::new();
        let events = format!("{url}/api/events");
        let mut download = tokio::select! {
            begun = Download::start(&events, &[], credentials, EVENT_TIMEOUT) => match begun {
                Ok(Downloaded::Begun(download)) => Some(download),
                Ok(Downloaded::Refused(answer)) => {
                    screen.problem = Some(format!("{url} responded with status {}", answer.status));
                    None
                }
                Err(error) => {
                    screen.problem = Some(format!("{url}: {error}"));
                    None
                }
            },
            () = until_ended(&mut keys) => return Ok(()),
        };
        loop {
            terminal.draw(|frame| screen.draw(frame))?;
            let Some(open) = &mut download else { break };
            tokio::select! {
                chunk = open.chunk() => match chunk {
                    Ok(Some(chunk)) => {
                        screen.problem = None;
                        screen.take(&mut text, &chunk);
                    }
                    // A node's events have no end, but a gateway's page has.
                    Ok(None) => {
                        screen.problem = Some(format!("{url} sends no events"));
                        download = None;
                    }
                    Err(error) => {
                        screen.problem = Some(format!("{url}: {error}"));
                        download = None;
                    }
                },
                event = keys.recv() => if event.as_ref().is_none_or(is_end) { return Ok(()) },
            }
        }
        tokio::select! {
            () = sleep(RETRY_PAUSE) => {}
            () = until_ended(&mut keys) => return Ok(()),
        }
    }
    Ok(())
}

/// Waits for a key that ends the command.
async fn until_ended(keys: &mut mpsc::Receiver<Event>) {
    while keys.recv().await.is_some_and(|event| !is_end(&event)) {}
}

fn is_end(event: &Event) -> bool {
    let Event::Key(KeyEvent { code, modifiers, kind: KeyEventKind::Press, .. }) = event else { return false };
    matches!(code, KeyCode::Char('q') | KeyCode::Esc)
        // In this mode the terminal makes no signal of it.
        || (*code == KeyCode::Char('c') && modifiers.contains(KeyModifiers::CONTROL))
}

impl Screen {
    /// Takes in what has arrived. `text` holds the beginning of an event whose end is still to come.
    fn take(&mut self, text: &mut Vec<u8>, chunk: &Bytes) {
        text.extend_from_slice(chunk);
        while let Some(end) = text.windows(2).position(|pair| pair == b"\n\n") {
            let event: Vec<u8> = text.drain(..end + 2).collect();
            self.take_event(&String::from_utf8_lossy(&event));
        }
    }

    fn take_event(&mut self, event: &str) {
        let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        let data = field("data: ");
        // An event that this version does not understand is passed over: the next one may be clearer.
        match field("event: ") {
            "status" => {
                self.status = serde_json::from_str(data).unwrap_or(std::mem::take(&mut self.status));
                self.rates.take_if(|_| !self.status.is_leaders());
            }
            "rates" => self.rates = serde_json::from_str(data).ok().or(self.rates.take()),
            "event" => {
                if let Ok(Happening { message }) = serde_json::from_str(data) {
                    self.happenings.insert(0, printable(&message));
                    self.happenings.truncate(HAPPENINGS_MAX);
                }
            }
            _ => {}
        }
    }

    /// Each part takes the rows that it needs, the most important first. The events get the rest.
    fn draw(&self, frame: &mut Frame<'_>) {
        let width = usize::from(frame.area().width);
        let (summary, notes) = (self.summary(width), self.notes(width));
        let [body, help] = Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
        let [above, rest] = split_top(body, summary.len() + 1);
        let [table, below] = split_top(rest, self.status.nodes.len() + 2);
        frame.render_widget(Paragraph::new(summary), above);
        let widths = [24, 9, 11, 10, 8, 13].map(Constraint::Min);
        let heads = ["NODE", "ROLE", "STATE", "VERSION", "LAG", "CONTACT"];
        let rows = self.status.nodes.iter().map(row);
        frame.render_widget(Table::new(rows, widths).header(Row::new(heads).dim()), table);
        frame.render_widget(Paragraph::new(notes), below);
        let hidden = self.status.nodes.len().saturating_sub(usize::from(table.height.saturating_sub(1)));
        let more = match hidden {
            0 => String::new(),
            _ => format!("   {hidden} of the nodes do not fit: see quorate status"),
        };
        frame.render_widget(Line::from(format!("q quits{more}")).dim(), help);
    }

    /// The verdict, the advice and the rates.
    fn summary(&self, width: usize) -> Vec<Line<'static>> {
        let (plain, bold) = (Style::new(), Style::new().bold());
        let mut texts = match (&self.problem, &self.status.writes) {
            (Some(problem), _) => vec![(problem, plain.red())],
            (None, Writes { state, headline, detail, advice }) => {
                let verdict = [(headline, bold.fg(colour(state))), (detail, plain)];
                verdict.into_iter().chain(advice.iter().map(|advice| (advice, bold))).collect()
            }
        };
        let mut line = format!("version {}", self.status.version);
        if let (Some(Rates { writes_per_s, reads_per_s, refused_per_s, unknown_per_s }), None) =
            (&self.rates, &self.problem)
        {
            line += &format!(
                "   writes/s {writes_per_s}   reads/s {reads_per_s}   rejected/s {refused_per_s}   unknown/s {unknown_per_s}"
            );
        }
        let blank = String::new();
        texts.extend([(&blank, plain), (&line, plain)]);
        texts.into_iter().flat_map(|(text, style)| wrapped(text, style, width)).collect()
    }

    /// The problems of the nodes, which are too long for a column, and then the events.
    fn notes(&self, width: usize) -> Vec<Line<'static>> {
        let problems = self.status.nodes.iter().filter_map(|node| {
            let text = format!("{} {}", name(node), node.problem.as_ref()?);
            Some(wrapped(&text, Style::new().fg(colour(&node.state)), width))
        });
        problems
            .chain(self.happenings.iter().map(|text| wrapped(text, Style::new(), width)))
            .flatten()
            .collect()
    }
}

/// The first `rows` of an area, or as many as it has, and the rest.
fn split_top(area: Rect, rows: usize) -> [Rect; 2] {
    Layout::vertical([Constraint::Length(rows.try_into().unwrap_or(u16::MAX)), Constraint::Fill(1)])
        .areas(area)
}

fn wrapped(text: &str, style: Style, width: usize) -> Vec<Line<'static>> {
    wrap(text, width).into_iter().map(|line| Line::styled(line, style)).collect()
}

/// Of the state of writes, or of a node.
fn colour(state: &str) -> Color {
    match state {
        "working" | "up" => Color::Green,
        "stopped" | "down" => Color::Red,
        _ => Color::Yellow,
    }
}

fn name(node: &Member) -> &str {
    node.node_id.as_ref().or(node.client_url.as_ref()).unwrap_or(&node.url)
}

fn row(node: &Member) -> Row<'_> {
    let number = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    Row::new([
        Cell::from(printable(name(node))),
        Cell::from(node.role.as_str()),
        Cell::from(printable(&node.state)).fg(colour(&node.state)),
        Cell::from(number(node.acked_version.or(node.match_index))),
        Cell::from(number(node.lag)),
        Cell::from(node.last_contact_ms.map_or("-".to_owned(), |ms| match ms {
            ..10_000 => format!("{ms} ms ago"),
            _ => format!("{} s ago", ms / 1000),
        })),
    ])
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    #[test]
    fn an_outage_is_shown_in_words_and_colour_and_without_the_last_rates() {
        let mut screen = Screen::default();
        screen.take_event("event: rates\ndata: {\"writes_per_s\":24}");
        let writes = r#"{"state":"stopped","headline":"Writes are rejected.","detail":"No leader.","advice":"Start them."}"#;
        screen.take_event(&format!("event: status\ndata: {{\"role\":\"follower\",\"writes\":{writes}}}"));
        let mut terminal = Terminal::new(TestBackend::new(90, 20)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let shown = terminal.backend().to_string();
        assert!(
            ["Writes are rejected.", "No leader.", "Start them."].iter().all(|part| shown.contains(part)),
            "{shown}"
        );
        assert!(!shown.contains("writes/s"), "{shown}");
        assert_eq!(terminal.backend().buffer()[(0, 0)].fg, Color::Red);
    }

    /// Keeps out "down: it can", and advice that is cut off above empty rows.
    #[test]
    fn a_small_terminal_cuts_off_no_sentence_and_counts_the_nodes_that_do_not_fit() {
        let (detail, advice) =
            ("A write needs more members. ".repeat(14), "Start them. ".repeat(12) + "All.");
        let problem =
            "cannot be reached: error sending request: no route to host, after three attempts (os error 113)";
        let shown = |nodes: usize| {
            let mut screen = Screen::default();
            let (state, headline) = ("stopped".into(), "Writes are rejected.".into());
            screen.status.writes =
                Writes { state, headline, detail: detail.clone(), advice: Some(advice.clone()) };
            screen.status.nodes.extend((0..nodes).map(|nth| Member {
                node_id: Some(format!("follower{nth}")),
                state: "catching_up".into(),
                problem: (nth == 5).then(|| problem.into()),
                ..Member::default()
            }));
            let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
            terminal.draw(|frame| screen.draw(frame)).unwrap();
            Vec::from_iter(terminal.backend().to_string().replace('"', "").split_whitespace()).join(" ")
        };
        for part in [&detail, &advice, "follower5 catching_up", &format!("follower5 {problem}")] {
            assert!(shown(6).contains(part), "{part}: {}", shown(6));
        }
        let many = shown(20);
        let hidden = 20 - many.matches("catching_up").count();
        assert!(
            many.contains(&advice) && many.contains(&format!("{hidden} of the nodes do not fit")),
            "{many}"
        );
    }

    #[test]
    fn events_are_shown_however_they_are_cut() {
        let events = concat!(
            "retry: 1000\n\nid: 1\nevent: status\ndata: {\"writes\":{\"headline\":\"Healthy. All is well.\"},\"version\":812,\"nodes\":[",
            "{\"node_id\":\"leader\",\"role\":\"leader\",\"state\":\"up\",\"acked_version\":812,\"lag\":0},",
            "{\"node_id\":\"follower1\",\"role\":\"follower\",\"state\":\"down\",\"lag\":7}]}\n\n",
            "id: 2\nevent: rates\ndata: {\"writes_per_s\":150.5}\n\nid: 3\nevent: new\ndata: ?\n\n",
            "id: 4\nevent: event\ndata: {\"message\":\"follower1 is \\u001b down\"}\n\nid: 5\nevent: sta",
        );
        for size in [1, 7, 4_096] {
            let (mut screen, mut text) = (Screen::default(), Vec::new());
            for chunk in events.as_bytes().chunks(size) {
                screen.take(&mut text, &Bytes::copy_from_slice(chunk));
            }
            let mut terminal = Terminal::new(TestBackend::new(90, 20)).unwrap();
            terminal.draw(|frame| screen.draw(frame)).unwrap();
            let shown = terminal.backend().to_string();
            let wanted = [
                "Healthy. All is well.",
                "version 812   writes/s 150.5",
                "follower1",
                "down",
                "follower1 is \\u001b down",
            ];
            for part in wanted {
                assert!(shown.contains(part), "{part}: {shown}");
            }
        }
    }
}
