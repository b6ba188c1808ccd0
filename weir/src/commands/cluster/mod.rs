//! `weir cluster`: shows a cluster's state, or waits until another node may be stopped.

mod show;
mod survey;

use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use weir_client::Admin;

use self::survey::Survey;
use super::admin::AdminArgs;
use super::connection::block_on;

const EXAMPLES: &str = "\
Examples:
  weir cluster -b localhost:9092
  weir cluster wait-healthy -b a:9092,b:9092,c:9092 --brokers 3 --timeout 1800000

A cluster is healthy if every broker responds, every partition has a leader and is not under-replicated, and every voter is
caught up. wait-healthy exits with 0 once that has held for two seconds, and with 3 if it has not within --timeout.";

const UNHEALTHY: u8 = 3;
const DEFAULT_WAIT: Duration = Duration::from_secs(60);
/// One broker that does not respond must not hide the others for long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Arguments of `weir cluster`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// What to do
    #[arg(value_enum, default_value = "describe")]
    action: Action,
    /// How many brokers must be active; without it, a missing broker counts only if it has replicas
    #[arg(long, value_name = "COUNT")]
    brokers: Option<usize>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Show the brokers with their memory, the quorum, and the under-replicated partitions
    Describe,
    /// Wait until the cluster is healthy, then describe it
    WaitHealthy,
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    let (expected, timeout) = (arguments.brokers.unwrap_or(0), arguments.admin.timeout());
    let is_waiting = arguments.action == Action::WaitHealthy;
    let config =
        arguments.admin.config()?.api_timeout(timeout.filter(|_| !is_waiting).unwrap_or(REQUEST_TIMEOUT));
    let mut code = ExitCode::SUCCESS;
    arguments.admin.report(|report| {
        block_on(async {
            let admin = Admin::connect_lazy(config).map_err(|error| error.to_string())?;
            let survey = match is_waiting {
                true => wait(&admin, expected, timeout.unwrap_or(DEFAULT_WAIT)).await,
                false => Survey::take(&admin, expected).await,
            };
            let survey = survey.map_err(|error| error.to_string())?;
            if is_waiting && !survey.problems.is_empty() {
                code = UNHEALTHY.into();
            }
            show::show(&survey, report);
            Ok(())
        })
    })?;
    Ok(code)
}

/// Polls the cluster until it is healthy and returns its last observed state, which has problems only if `timeout` has
/// expired.
async fn wait(admin: &Admin, expected: usize, timeout: Duration) -> weir_client::Result<Survey> {
    let (began, mut healthy_since, mut shown) = (Instant::now(), None, None);
    loop {
        let asked = Instant::now();
        let survey = match Survey::take(admin, expected).await {
            Err(error) if survey::is_temporary(&error) => {
                Survey { problems: vec![error.to_string()], ..Survey::default() }
            }
            outcome => outcome?,
        };
        match survey.problems.first() {
            // Wait long enough that a quorum voter that died just before the first healthy check shows as lagging.
            None if asked.duration_since(*healthy_since.get_or_insert_with(Instant::now))
                >= survey::MAX_VOTER_LAG =>
            {
                return Ok(survey);
            }
            None => {}
            Some(_) if began.elapsed() >= timeout => return Ok(survey),
            Some(problem) => {
                healthy_since = None;
                if shown.replace(problem.clone()).as_ref() != Some(problem) {
                    let _ = writeln!(std::io::stderr(), "weir: waiting: {}", crate::harmless(problem));
                }
            }
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
