//! `weir user`: lists, creates and deletes SCRAM users, on a cluster or in the log directory of a stopped server.

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, value_parser};
use rustix::termios::{self, LocalModes, OptionalActions};
use serde_json::{Value, json};
use weir_client::{ScramCredentials, ScramMechanism, ScramPassword};

use super::admin::{AdminArgs, Report};
use super::connection::read_text;
use super::user_offline as offline;

const EXAMPLES: &str = "\
Examples:
  weir user create admin --offline server.properties
  weir user create alice --password-env ALICE_PASSWORD -b localhost:9092 --command-config admin.properties
  weir user list -b localhost:9092 --command-config admin.properties --format json";
const MAX_PASSWORD_BYTES: u64 = 4096;

/// Arguments of `weir user`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the names of all users
    List(AdminArgs),
    /// Show the mechanisms and iteration counts of a user, or of all
    Describe {
        /// The user
        name: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Create a user or change a password, which is read from a prompt or from standard input by default
    #[command(visible_alias = "alter")]
    Create(Create),
    /// Delete a user's credentials; weir's brokers close the connections that used them
    Delete {
        /// The user
        name: String,
        /// Delete only the credential for this mechanism
        #[arg(long, value_enum, ignore_case = true)]
        mechanism: Option<Mechanism>,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

#[derive(Debug, Args)]
struct Create {
    /// The user
    name: String,
    /// Set the password only for this mechanism [default: both]
    #[arg(long, value_enum, ignore_case = true)]
    mechanism: Option<Mechanism>,
    /// Number of SCRAM iterations
    #[arg(long, default_value_t = 4096, value_parser = value_parser!(u32).range(4096..=16384))]
    iterations: u32,
    /// Read the password from this file, without its final line break
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Read the password from this environment variable
    #[arg(long, value_name = "NAME", conflicts_with = "password_file")]
    password_env: Option<String>,
    /// Write to the log directory of the stopped server that has these properties, without a login
    #[arg(long, value_name = "FILE", conflicts_with_all = ["bootstrap_server", "command_config", "command_property"])]
    offline: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Mechanism {
    #[value(name = "SCRAM-SHA-256")]
    Sha256,
    #[value(name = "SCRAM-SHA-512")]
    Sha512,
}

/// The chosen mechanism, or both.
fn mechanisms(chosen: Option<Mechanism>) -> &'static [ScramMechanism] {
    match chosen {
        Some(Mechanism::Sha256) => &[ScramMechanism::Sha256],
        Some(Mechanism::Sha512) => &[ScramMechanism::Sha512],
        None => &[ScramMechanism::Sha256, ScramMechanism::Sha512],
    }
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    match &arguments.action {
        Action::List(args) => args.run(async |admin, report| {
            for (user, credentials) in admin.list_scram_users().await? {
                report.line(&user);
                report.item(to_json(&user, &credentials));
            }
            Ok(())
        }),
        Action::Describe { name, admin: args } => {
            args.run(async |admin, report| {
                let users = match name {
                    Some(name) => [(name.clone(), admin.describe_scram_user(name).await?)].into(),
                    None => admin.list_scram_users().await?,
                };
                let mut rows = Vec::new();
                for (user, credentials) in users {
                    report.item(to_json(&user, &credentials));
                    rows.extend(credentials.iter().map(|(mechanism, count)| {
                        vec![user.clone(), mechanism.to_string(), count.to_string()]
                    }));
                }
                report.table("USER MECHANISM ITERATIONS", rows);
                Ok(())
            })
        }
        Action::Create(create) => create.run(),
        Action::Delete { name, mechanism, admin: args } => args.run(async |admin, report| {
            let mut credentials = admin.describe_scram_user(name).await?;
            credentials.retain(|stored, _| mechanisms(*mechanism).contains(stored));
            if credentials.is_empty() {
                return Err(format!("user {name:?} has no credential for that mechanism").into());
            }
            let mut failures = Vec::new();
            for mechanism in Vec::from_iter(credentials.keys().copied()) {
                match admin.delete_scram_password(name, mechanism).await {
                    Ok(()) => report.line(&format!("Deleted the {mechanism} credential of user {name}.")),
                    Err(error) => {
                        credentials.remove(&mechanism);
                        failures.push(error.to_string());
                    }
                }
            }
            let outcome = if failures.is_empty() { Ok(()) } else { Err(failures.join("; ").into()) };
            report.change(to_json(name, &credentials), "deleted", outcome, None);
            Ok(())
        }),
    }
}

fn to_json(user: &str, credentials: &ScramCredentials) -> Value {
    let credentials: Vec<_> = credentials
        .iter()
        .map(|(mechanism, count)| json!({ "mechanism": mechanism.to_string(), "iterations": count }))
        .collect();
    json!({ "user": user, "credentials": credentials })
}

impl Create {
    fn run(&self) -> Result<(), String> {
        let config = self.offline.as_deref().map(offline::load).transpose()?;
        let text = self.password()?;
        let mechanisms = mechanisms(self.mechanism);
        let passwords = || {
            mechanisms.iter().map(|it| ScramPassword::new(&self.name, *it, &text).iterations(self.iterations))
        };
        let done = |report: &mut Report, set: &[ScramMechanism], outcome| {
            set.iter().for_each(|it| report.line(&format!("Set the {it} password of user {}.", self.name)));
            let item = to_json(&self.name, &set.iter().map(|it| (*it, self.iterations)).collect());
            let item = report.with_error(item, outcome);
            report.item(item);
        };
        let Some(config) = config else {
            return self.admin.run(async |admin, report| {
                for (count, password) in passwords().enumerate() {
                    if let Err(error) = admin.set_scram_password(&password).await {
                        done(report, &mechanisms[..count], Err(error.into()));
                        return Ok(());
                    }
                }
                done(report, mechanisms, Ok(()));
                Ok(())
            });
        };
        offline::set_passwords(&config, passwords())?;
        self.admin.report(|report| {
            done(report, mechanisms, Ok(()));
            Ok(())
        })
    }

    fn password(&self) -> Result<String, String> {
        let text = match (&self.password_file, &self.password_env) {
            (Some(path), _) => read_text(path, 1 << 20)?,
            (_, Some(name)) => std::env::var(name)
                .map_err(|_| format!("the environment variable {name:?} is not set, or not UTF-8"))?,
            _ if io::stdin().is_terminal() => prompt()?,
            _ => read_line()
                .map_err(|error| format!("cannot read the password from standard input: {error}"))?,
        };
        let text = text.trim_end_matches(['\n', '\r']);
        if text.is_empty() || text.len() as u64 > MAX_PASSWORD_BYTES || text.contains('\n') {
            return Err(format!("the password must be one line of 1 to {MAX_PASSWORD_BYTES} bytes"));
        }
        Ok(text.to_owned())
    }
}

fn read_line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(MAX_PASSWORD_BYTES + 2).read_line(&mut line)?;
    Ok(line)
}

/// Prompts for the password twice, without echo.
fn prompt() -> Result<String, String> {
    let ask = |question: &str| {
        let before = termios::tcgetattr(io::stdin())?;
        let mut quiet = before.clone();
        quiet.local_modes = quiet.local_modes.difference(LocalModes::ECHO).union(LocalModes::ECHONL);
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &quiet)?;
        let line = write!(io::stderr(), "{question}").and_then(|()| read_line());
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &before)?;
        line
    };
    let answers = ask("Password: ").and_then(|first| Ok((first, ask("Repeat the password: ")?)));
    match answers.map_err(|error| format!("cannot read the password: {error}"))? {
        (first, second) if first == second => Ok(first),
        _ => Err("the two passwords differ".to_owned()),
    }
}
