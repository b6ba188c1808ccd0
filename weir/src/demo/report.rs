//! The demo's result: a verdict, a table and a chart.

use std::time::Duration;

use comfy_table::{ContentArrangement, Table, presets};
use serde_json::{Value, json};

use super::attack::{Attacked, Plan, SESSION_TIMEOUT_MS, WellBehavedOutcome};
use super::large::LargeOutcome;
use super::memory::Page;
use super::remote::RemoteOutcome;
use super::tally::Outcome;
use super::{chart, page};

/// Apache Kafka's results under the large-batch load, shown for comparison. They were recorded with `bench/attack.py --start
/// kafka-4.4.0-tuned --only large-batch`; see bench/README.md.
const KAFKA: [&str; 4] = [
    "Apache Kafka 4.4.0, tuned, 80 batches of 79 MiB",
    "peak 662 MiB",
    "80 of 80 acknowledged",
    "recorded, not part of this run",
];

/// All measurements of one run of the demo.
pub(crate) struct Report {
    pub(super) plan: Plan,
    pub(super) attacked: Attacked,
    pub(super) large: LargeOutcome,
    pub(super) remote: RemoteOutcome,
    pub(super) behaved: WellBehavedOutcome,
    /// The broker's memory samples, as pairs of seconds since the start and bytes of anonymous memory.
    pub(super) memory: Vec<(f64, u64)>,
    /// The peak anonymous memory of the broker that was restarted after `kill -9`, in bytes.
    pub(super) restart_peak: u64,
    /// The first ERROR line of the broker's log.
    pub(super) logged_error: Option<String>,
    /// The broker's `/memory` report after the load, or `None` if it did not respond.
    pub(super) at_rest: Option<Page>,
    /// When the demo's attack load began and ended, in seconds since the demo started.
    pub(super) phases: (f64, f64),
}

/// Formats `bytes` in the largest unit in which the value is at least 1.
pub(super) fn size(bytes: u64) -> String {
    weir_doctor::format::size_with_decimals(bytes, 1)
}

fn time(duration: Duration) -> String {
    match duration.as_secs_f64() {
        seconds if seconds >= 1.0 => format!("{seconds:.1} s"),
        seconds => format!("{:.1} ms", seconds * 1000.0),
    }
}

impl Report {
    /// `memory.budget.bytes`; 0 when the broker was gone at the end.
    pub(super) fn limit(&self) -> u64 {
        self.at_rest.as_ref().map_or(0, |page| page.limit)
    }

    /// The peak anonymous memory in bytes, including the peak after the restart.
    pub(super) fn peak(&self) -> u64 {
        self.memory.iter().map(|(_, bytes)| *bytes).fold(self.restart_peak, u64::max)
    }

    fn memory_at(&self, at: f64) -> u64 {
        let before = self.memory.iter().take_while(|(sampled, _)| *sampled <= at).last();
        before.or(self.memory.first()).map_or(0, |(_, bytes)| *bytes)
    }

    /// The throughput of the demo's huge Produce requests, in bytes per second.
    fn bytes_per_second(&self) -> u64 {
        let bytes = self.attacked.floods.completed * self.plan.request_bytes();
        (bytes as f64 / self.attacked.took.as_secs_f64().max(0.001)) as u64
    }

    /// Describes each problem that the demo found. The list is empty if there was none.
    pub(crate) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if self.at_rest.is_none() {
            faults.push("the broker did not respond after the load".to_string());
        } else if self.peak() > self.limit() {
            faults.push(format!(
                "memory exceeded the budget: {} of {}",
                size(self.peak()),
                size(self.limit())
            ));
        }
        for (who, outcome) in [
            ("large requests", &self.attacked.floods),
            ("large batches", &self.large.requests),
            ("remote reads", &self.remote.readers),
            ("the group member", &self.behaved.heartbeats),
            ("the producer", &self.behaved.producer),
            ("the consumer", &self.behaved.consumer),
        ] {
            if let Some(error) = &outcome.first_error {
                faults.push(format!("{} errors in {who}; first error: {error}", outcome.errors));
            }
        }
        if self.attacked.floods.completed == 0 || self.behaved.producer.completed == 0 {
            faults.push("no responses received".to_string());
        }
        if self.behaved.missing > 0 {
            faults.push(format!(
                "{} acknowledged records were not received by the consumer",
                self.behaved.missing
            ));
        }
        let lost = self.large.requests.completed - self.large.identical;
        if lost > 0 {
            faults.push(format!("{lost} acknowledged batches are missing or differ after kill -9"));
        }
        let Outcome { sent, completed, errors, .. } = self.remote.readers;
        if completed + errors < sent {
            faults.push(format!("{} remote readers did not finish", sent - completed - errors));
        }
        faults.extend(self.logged_error.iter().map(|line| format!("the broker logged: {line}")));
        faults
    }

    /// Returns one sentence that says whether the broker passed the demo.
    pub(crate) fn verdict(&self) -> String {
        let faults = self.faults();
        if faults.is_empty() {
            format!(
                "memory stayed within the budget: peak {} of {} with {} requested concurrently, and every request completed",
                size(self.peak()),
                size(self.limit()),
                size(self.plan.asked_bytes()),
            )
        } else {
            faults.join("; ")
        }
    }

    /// The rows of the demo's result table, with the columns: kind of load, amount, outcome and speed.
    pub(super) fn rows(&self) -> Vec<[String; 4]> {
        let Report { plan, attacked, large, remote, behaved, .. } = self;
        let floods = &attacked.floods;
        let quantiles = |latencies: &crate::load::latency::Latencies| match latencies.count() {
            0 => "no responses received".to_string(),
            _ => format!(
                "p50 {}, p99 {}, max {}",
                time(latencies.quantile(0.5)),
                time(latencies.quantile(0.99)),
                time(latencies.longest())
            ),
        };
        let page = self.at_rest.clone().unwrap_or_default();
        vec![
            [
                format!(
                    "{} connections, each sending a request of {}",
                    plan.floods,
                    size(plan.request_bytes())
                ),
                format!("{} sent, {} completed", floods.sent, floods.completed),
                format!("{} errors", floods.errors),
                format!("{}/s; {}", size(self.bytes_per_second()), quantiles(&floods.latencies)),
            ],
            [
                format!(
                    "{} connections that declare {} and stall",
                    plan.stalled_connections,
                    size(plan.declared_bytes as u64)
                ),
                format!("{} held open", attacked.stalled_open),
                "no memory reserved".to_string(),
                String::new(),
            ],
            [
                format!(
                    "{} connections, each sending one batch of {}",
                    large.connections,
                    size(large.batch_bytes)
                ),
                format!("{} sent, {} acknowledged", large.requests.sent, large.requests.completed),
                format!("{} identical after kill -9", large.identical),
                quantiles(&large.requests.latencies),
            ],
            [
                format!(
                    "{} consumers, each fetching {} from tiered storage",
                    remote.readers.sent,
                    size(remote.fetch_bytes)
                ),
                format!("{} finished, {} verified", remote.readers.completed, size(remote.verified_bytes)),
                format!("{} errors", remote.readers.errors),
                format!(
                    "{}/s",
                    size((remote.verified_bytes as f64 / remote.took.as_secs_f64().max(0.001)) as u64)
                ),
            ],
            [
                format!("concurrent group member, session timeout {} s", SESSION_TIMEOUT_MS / 1000),
                format!("{} heartbeats", behaved.heartbeats.completed),
                format!("{} errors", behaved.heartbeats.errors),
                quantiles(&behaved.heartbeats.latencies),
            ],
            [
                "concurrent producer, 1,000 records/s".to_string(),
                format!("{} sent, {} completed", behaved.producer.sent, behaved.producer.completed),
                format!("{} errors", behaved.producer.errors),
                quantiles(&behaved.producer.latencies),
            ],
            [
                "concurrent consumer".to_string(),
                format!("{} records", behaved.consumer.completed),
                format!("{} errors, {} missing", behaved.consumer.errors, behaved.missing),
                format!("end to end {}", quantiles(&behaved.consumer.latencies)),
            ],
            [
                "broker anonymous memory".to_string(),
                format!("peak {} of {}", size(self.peak()), size(page.limit)),
                format!("{} requested concurrently", size(plan.asked_bytes())),
                format!(
                    "{} before, {} after; {} still leased",
                    size(self.memory_at(self.phases.0)),
                    size(self.memory.last().map_or(0, |(_, bytes)| *bytes)),
                    size(page.leased)
                ),
            ],
            [
                "receive budget".to_string(),
                size(page.receive_limit),
                format!("{} waits", page.receive_waited),
                format!("{} connections closed", page.stalled),
            ],
            KAFKA.map(str::to_owned),
        ]
    }

    /// The table, the chart and the verdict for a terminal that is `columns` wide.
    pub(crate) fn text(&self, columns: usize, colours: bool) -> String {
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(u16::try_from(columns).unwrap_or(u16::MAX));
        table.set_header(["", "volume", "outcome", "speed"]);
        table.add_rows(self.rows());
        let mark = if self.faults().is_empty() { "✔" } else { "✘" };
        format!(
            "{table}\n\n{}\n{mark} {}\n",
            chart::draw(&self.memory, self.limit(), self.phases, columns, colours),
            self.verdict()
        )
    }

    /// The report as JSON.
    pub(crate) fn json(&self) -> Value {
        let ms = |duration: Duration| duration.as_secs_f64() * 1000.0;
        let outcome = |outcome: &Outcome| {
            json!({
                "sent": outcome.sent,
                "answered": outcome.completed,
                "errors": outcome.errors,
                "first_error": outcome.first_error,
                "latency_ms": {
                    "p50": ms(outcome.latencies.quantile(0.5)),
                    "p99": ms(outcome.latencies.quantile(0.99)),
                    "max": ms(outcome.latencies.longest()),
                },
            })
        };
        let Report { plan, attacked, large, remote, behaved, .. } = self;
        let page = self.at_rest.clone().unwrap_or_default();
        json!({
            "held": self.faults().is_empty(),
            "faults": self.faults(),
            "memory_bytes": {
                "budget": self.limit(),
                "peak": self.peak(),
                "before": self.memory_at(self.phases.0),
                "after": self.memory.last().map_or(0, |(_, bytes)| *bytes),
                "leased_after": page.leased,
                "asked_for_at_once": plan.asked_bytes(),
            },
            "huge_requests": {
                "connections": plan.floods,
                "bytes": plan.request_bytes(),
                "bytes_per_second": self.bytes_per_second(),
                "outcome": outcome(&attacked.floods),
            },
            "large_batches": {
                "connections": large.connections,
                "bytes": large.batch_bytes,
                "outcome": outcome(&large.requests),
                "identical_after_kill": large.identical,
            },
            "remote_reads": {
                "fetch_bytes": remote.fetch_bytes,
                "outcome": outcome(&remote.readers),
                "verified_bytes": remote.verified_bytes,
            },
            "heartbeats": outcome(&behaved.heartbeats),
            "promises": { "connections": plan.stalled_connections, "held_open": attacked.stalled_open },
            "producer": outcome(&behaved.producer),
            "consumer": { "outcome": outcome(&behaved.consumer), "missing": behaved.missing },
            "cut_off": page.stalled,
        })
    }

    /// The report as a self-contained HTML page.
    pub(crate) fn html(&self) -> String {
        page::render(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(peak: u64, flood_errors: u64) -> Report {
        let mut latencies = crate::load::latency::Latencies::default();
        latencies.note(Duration::from_millis(3));
        let outcome = Outcome { sent: 5, completed: 5, latencies, ..Outcome::default() };
        let failed = Outcome {
            errors: flood_errors,
            first_error: (flood_errors > 0).then(|| "a <b> \"reason\"".to_string()),
            ..outcome.clone()
        };
        Report {
            plan: Plan {
                floods: 80,
                batches: 79,
                batch_bytes: 1 << 20,
                stalled_connections: 200,
                declared_bytes: 100 << 20,
                seconds: 1,
            },
            attacked: Attacked { floods: failed, took: Duration::from_secs(2), stalled_open: 200 },
            large: LargeOutcome { requests: outcome.clone(), identical: 5, ..LargeOutcome::default() },
            remote: RemoteOutcome::default(),
            restart_peak: 0,
            logged_error: None,
            behaved: WellBehavedOutcome {
                producer: outcome.clone(),
                heartbeats: outcome.clone(),
                consumer: outcome,
                missing: 0,
            },
            memory: (0..100).map(|n| (f64::from(n) / 10.0, if n == 50 { peak } else { 1 << 20 })).collect(),
            at_rest: Some(Page { limit: 64 << 20, ..Page::default() }),
            phases: (2.0, 8.0),
        }
    }

    #[test]
    fn a_bound_that_held_is_said_so_and_one_that_broke_is_a_fault() {
        let held = report(64 << 20, 0);
        assert_eq!(held.faults(), Vec::<String>::new());
        let text = held.text(200, false);
        assert!(text.contains("✔ memory stayed within the budget: peak 64.0 MiB of 64.0 MiB"), "{text}");
        assert!(text.contains("197.5 MiB/s") && text.contains("p50 3.0 ms"), "{text}");
        for columns in [40, 80, 140] {
            let text = held.text(columns, false);
            let (verdict, rest) = text.trim_end().rsplit_once('\n').map(|(rest, last)| (last, rest)).unwrap();
            assert!(verdict.starts_with('✔'), "{text}");
            let widest = rest.lines().map(|line| line.chars().count()).max();
            assert!(widest <= Some(columns), "{widest:?} of {columns}:\n{text}");
        }
        let broken = report((64 << 20) + 1, 0);
        assert_eq!(broken.faults(), ["memory exceeded the budget: 64.0 MiB of 64.0 MiB"]);
        assert_eq!(report(1, 3).faults().len(), 1);
        assert_eq!(held.json()["held"], true);
        assert_eq!(report(1, 3).json()["huge_requests"]["outcome"]["errors"], 3);
        let mut gone = report(1, 0);
        gone.at_rest = None;
        assert_eq!(gone.faults(), ["the broker did not respond after the load"]);
    }

    #[test]
    fn a_lost_batch_a_large_recovery_and_a_logged_error_are_faults() {
        let mut report = report(1, 0);
        report.large.identical = 4;
        report.remote.readers.sent = 2;
        report.restart_peak = 65 << 20;
        report.logged_error = Some("panic".to_owned());
        let expected = [
            "memory exceeded the budget: 65.0 MiB of 64.0 MiB",
            "1 acknowledged batches are missing or differ after kill -9",
            "2 remote readers did not finish",
            "the broker logged: panic",
        ];
        assert_eq!(report.faults(), expected);
    }

    #[test]
    fn the_page_stands_alone_and_escapes_what_it_shows() {
        let html = report(30 << 20, 3).html();
        assert!(html.contains("<svg ") && html.contains("a &lt;b&gt; &quot;reason&quot;"), "{html}");
        for outside in ["http:", "https:", "<script", "url(", "@import"] {
            assert!(!html.contains(outside), "{outside}");
        }
        let lines = html.matches("stroke-dasharray").count();
        assert_eq!(lines, 1, "one line at the limit");
    }
}
