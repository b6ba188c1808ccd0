//! What the administrative commands share: the connection, and output that is safe for a terminal.

use std::fmt::{Display, Write};
use std::io::{self, IsTerminal, Write as _};
use std::pin::Pin;
use std::time::Duration;

use clap::Args;
use clap::error::ErrorKind;
use serde_json::Value;
use weir_client::{Admin, ClientConfig, ConsumerConfig, IsolationLevel, OffsetReset};
use weir_doctor::terminal::plain;

use super::connection::{ConnectionArgs, block_on, warn};
use super::print;

/// The default of `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The only property of a consumer that applies where a command reads records.
const BUFFER_MEMORY: &str = "buffer.memory";
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// The arguments of every administrative command.
#[derive(Debug, Args)]
pub(super) struct AdminArgs {
    /// Print text, or a JSON array with one object per topic, partition, group or entity
    #[arg(long, default_value = "text", value_parser = ["text", "json"])]
    format: String,
    /// How long to retry a request; short for -X default.api.timeout.ms [default: 60000]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..), help_heading = "Connection")]
    timeout: Option<u32>,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

impl AdminArgs {
    pub(super) fn config(&self) -> Result<ClientConfig, String> {
        let mut config = ClientConfig::default();
        self.connection.apply(|name, value| match name {
            BUFFER_MEMORY => Ok(()),
            _ => config.set(name, value).map(drop),
        })?;
        Ok(match self.timeout() {
            Some(timeout) => config.api_timeout(timeout),
            None => config,
        })
    }

    /// The configuration of a consumer that skips no record and has no group, with the same connection settings.
    /// [`Self::config`] reports unknown properties.
    pub(super) fn consumer_config(&self) -> Result<ConsumerConfig, String> {
        let (mut config, mut common) = (ConsumerConfig::default(), ClientConfig::default());
        self.connection.apply(|name, value| {
            match name == BUFFER_MEMORY || common.set(name, value).is_ok() {
                true => config.set(name, value).map(drop),
                false => Ok(()),
            }
        })?;
        let config = config.isolation_level(IsolationLevel::ReadUncommitted);
        Ok(config.enable_auto_commit(false).auto_offset_reset(OffsetReset::Earliest))
    }

    /// The value of `--timeout`, or its default.
    pub(super) fn api_timeout(&self) -> Duration {
        self.timeout().unwrap_or(TIMEOUT)
    }

    /// The value of `--timeout`.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.timeout.map(|ms| Duration::from_millis(ms.into()))
    }

    /// Connects and runs `command`.
    pub(super) fn run(
        &self,
        command: impl AsyncFnOnce(&Admin, &mut Report) -> Outcome,
    ) -> Result<(), String> {
        let config = self.config()?;
        self.report(|report| {
            block_on(async {
                let admin = connect(config).await?;
                let outcome = command(&admin, report).await;
                report.note(outcome);
                Ok(())
            })
        })
    }

    /// Runs `command`, which needs no connection, and ends its output.
    pub(super) fn report(
        &self,
        command: impl FnOnce(&mut Report) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut report = Report { is_json: self.is_json(), ..Report::default() };
        command(&mut report)?;
        report.end()
    }

    /// Connects, and runs `command` again and again. On a terminal, each output replaces the last one. Only a failure of the
    /// first run ends it, because an outage is when people watch.
    pub(super) fn watch(
        &self,
        pause: Duration,
        command: impl AsyncFn(&Admin, &mut Report) -> Outcome,
    ) -> Result<(), String> {
        let config = self.config()?;
        block_on(async {
            let (admin, mut is_first) = (connect(config).await?, true);
            loop {
                let mut report = Report { is_json: self.is_json(), ..Report::default() };
                if io::stdout().is_terminal() {
                    report.write(CLEAR_SCREEN);
                }
                let outcome = command(&admin, &mut report).await;
                report.note(outcome);
                match report.end() {
                    Err(failures) if is_first => return Err(failures),
                    Err(failures) => warn(&failures),
                    Ok(()) => {}
                }
                // The empty line that separates two outputs also finds out whether their reader is gone.
                if writeln!(io::stdout()).is_err() {
                    return Ok(());
                }
                is_first = false;
                tokio::time::sleep(pause).await;
            }
        })
    }

    pub(super) fn is_json(&self) -> bool {
        self.format == "json"
    }
}

/// Connects to the cluster. The future is boxed so that its code is not part of every command.
fn connect(config: ClientConfig) -> Pin<Box<dyn Future<Output = Result<Admin, String>>>> {
    Box::pin(async { Admin::connect(config).await.map_err(|error| error.to_string()) })
}

/// The result of a command, or of its work on one topic or group.
pub(super) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// A command's output and its failures. Output is written at once, so that an interrupted command has reported its changes.
#[derive(Debug, Default)]
pub(super) struct Report {
    is_json: bool,
    has_items: bool,
    cannot_write: bool,
    failures: Vec<String>,
}

impl Report {
    /// Ends the output, and returns the failures.
    fn end(&mut self) -> Result<(), String> {
        if self.has_items {
            self.write("\n]\n");
        } else if self.is_json && self.failures.is_empty() {
            self.write("[]\n");
        }
        if self.failures.is_empty() { Ok(()) } else { Err(self.failures.join("\nweir: ")) }
    }

    /// Adds an element to the JSON array.
    pub(super) fn item(&mut self, item: Value) {
        if self.is_json {
            let separator = if std::mem::replace(&mut self.has_items, true) { ',' } else { '[' };
            self.write(&format!("{separator}\n{}", ascii_json(&item)));
        }
    }

    /// Prints a JSON document that is the command's whole output, in either format.
    pub(super) fn document(&mut self, json: &str) {
        self.is_json = false;
        json.lines().for_each(|line| self.line(line));
    }

    /// Adds a line of text.
    pub(super) fn line(&mut self, line: &str) {
        self.fields(&[line]);
    }

    /// Adds a line of tab-separated fields.
    pub(super) fn fields(&mut self, fields: &[impl AsRef<str>]) {
        if !self.is_json {
            self.write(
                &(fields.iter().map(|field| plain(field.as_ref())).collect::<Vec<_>>().join("\t") + "\n"),
            );
        }
    }

    /// Adds aligned columns under the space-separated `header`. An empty cell becomes `-`, so that `awk` can count columns.
    pub(super) fn table(&mut self, header: &str, rows: Vec<Vec<String>>) {
        if self.is_json || rows.is_empty() {
            return;
        }
        let cell = |text: &String| if text.is_empty() { "-".to_owned() } else { plain(text) };
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.set_header(header.split(' '));
        table.add_rows(rows.iter().map(|row| row.iter().map(cell).collect::<Vec<_>>()));
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        self.write(&(table.trim_fmt() + "\n"));
    }

    fn write(&mut self, text: &str) {
        if !self.cannot_write {
            self.cannot_write = self.note(print(text).map_err(Into::into)).is_none();
        }
    }

    /// Records a failure, after which the command continues and finally exits with 1. A failure that several partitions share
    /// is printed once.
    pub(super) fn note<T>(&mut self, outcome: Outcome<T>) -> Option<T> {
        let failure = |error: Box<dyn std::error::Error>| {
            let text = plain(&error.to_string());
            if self.failures.last() != Some(&text) {
                self.failures.push(text);
            }
        };
        outcome.map_err(failure).ok()
    }

    /// Adds the result of a change to one entity: the object `item`, whose field `done` says whether the change has succeeded,
    /// and the text `success` if it has.
    pub(super) fn change(&mut self, mut item: Value, done: &str, outcome: Outcome, success: Option<&str>) {
        item[done] = outcome.is_ok().into();
        if let Some(line) = success.filter(|_| outcome.is_ok()) {
            self.line(line);
        }
        let item = self.with_error(item, outcome);
        self.item(item);
    }

    /// Notes a failure, and adds it to the object `item`.
    pub(super) fn with_error(&mut self, mut item: Value, outcome: Outcome) -> Value {
        if let Err(error) = &outcome {
            item["error"] = error.to_string().into();
        }
        self.note(outcome);
        item
    }
}

/// JSON leaves C1 controls and bidirectional overrides unescaped. Escaping everything beyond ASCII loses nothing.
fn ascii_json(value: &Value) -> String {
    let mut text = String::new();
    for c in value.to_string().chars() {
        if c <= '~' {
            text.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(text, "\\u{unit:04x}");
            }
        }
    }
    text
}

/// The items, separated by commas.
pub(super) fn commas(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// The text of a table cell whose value may be unknown.
pub(super) fn optional(value: Option<impl Display>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// A number with its noun, such as `1 partition` or `2 partitions`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Shows `lines` and returns whether the user agrees to `question`. Without a terminal, it fails with `refusal`.
pub(super) fn confirm(lines: &[String], question: &str, refusal: &str) -> Outcome<bool> {
    if !io::stdin().is_terminal() {
        return Err(refusal.into());
    }
    let lines: String = lines.iter().map(|line| plain(line) + "\n").collect();
    write!(io::stderr(), "{lines}{question} (y/n) ")?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    Ok(["y", "yes"].iter().any(|word| response.trim().eq_ignore_ascii_case(word)))
}

/// Exits with code 2, for a combination of arguments that clap's rules cannot express or explain.
pub(super) fn wrong_arguments(message: &str) -> ! {
    clap::Error::raw(ErrorKind::ArgumentConflict, format!("{}\n", plain(message))).exit()
}
