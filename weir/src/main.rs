//! The `weir` command: arguments in, output and exit codes out.
//!
//! Exit codes: 0 success, 1 failure with a reason on standard error, 2 invalid arguments; plans and checks have further ones.

// In a build without the `broker` feature, parts of the shared modules are unused.
#![cfg_attr(not(feature = "broker"), allow(dead_code))]

mod action_forms;
mod allocator;
mod bench;
mod capture;
mod commands;
mod console;
#[cfg(feature = "broker")]
mod demo;
#[cfg(feature = "broker")]
mod journal;
mod load;
#[cfg(feature = "broker")]
mod log_dump;
#[cfg(feature = "broker")]
mod logging;
mod properties;
mod providers;
#[cfg(feature = "broker")]
mod systemd;
mod terminal;
mod usage;

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use weir_budget::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator<allocator::Jemalloc> = CountingAllocator::new(allocator::Jemalloc);

/// Kafka with bounded memory: a broker, client commands and a diagnosis tool for JVM brokers
#[derive(Debug, Parser)]
#[command(name = "weir", version, arg_required_else_help = true, after_help = EXAMPLES)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  weir server                                    run a broker on 127.0.0.1:9092; topics are auto-created
  weir server server.properties --override memory.budget.bytes=64MiB
  weir server --temporary                        run a broker for a test, and print its address
  weir backup --to /backups/monday               copy a standalone server while it runs
  weir plan --jvm server.properties --heap 16g   compute a JVM broker's worst-case direct memory
  weir plan --takeover server.properties         check whether weir can replace this Kafka node
  weir demo                                      demonstrate the memory limit under overload
  weir cluster wait-healthy -b broker-1:9092     wait between the steps of a rolling swap
  weir topic create orders --partitions 3
  seq 3 | weir produce orders
  weir consume orders -e                         print all records, and exit
  weir group describe billing                    show a group's lag
  weir records delete orders --older-than 7d
  weir user create admin --offline server.properties
  weir bench produce --producers 4 --throughput 50000
  weir doctor heap.hprof                         show what holds a JVM broker's direct memory
  weir doctor --compare before/ after/           show what changed between two captures
  weir doctor --verify after/                    verify that a fix worked
  weir doctor capture --pid 4711 -o evidence     collect evidence from a running JVM broker
  weir log dump weir-data/t-0 --deep

An action is a word or a flag: `weir topic create orders` is `weir topic --create --topic orders`.
Without -b, commands connect to $WEIR_BOOTSTRAP_SERVER, or else to 127.0.0.1:9092.
Exit codes: 0 success, 1 failure (the reason is on standard error), 2 invalid arguments.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker until SIGTERM; by default on 127.0.0.1:9092, with data in ./weir-data
    #[cfg(feature = "broker")]
    Server(commands::server::Arguments),
    /// Copy the state of a standalone server, running or stopped, to a new directory or a tar stream
    #[cfg(feature = "broker")]
    Backup(commands::backup::Arguments),
    /// Print the memory plan of a broker without starting it; with --jvm, the direct memory of a JVM broker
    Plan(commands::plan::Arguments),
    /// Diagnose the memory use of a JVM broker from heap dumps, logs, jcmd output, metrics and settings
    Doctor(commands::doctor::Arguments),
    /// Send gigabytes of concurrent requests to a temporary 64 MiB broker and report its memory use
    #[cfg(feature = "broker")]
    Demo(commands::demo::Arguments),
    /// Show a cluster's brokers, quorum and under-replicated partitions, or wait until it is healthy
    Cluster(commands::cluster::Arguments),
    /// Create, list, describe, extend, copy and delete topics
    Topic(commands::topic::Arguments),
    /// List and delete consumer groups, show their lag and members, and reset their offsets
    Group(commands::group::Arguments),
    /// Delete a topic's records up to an offset or a time
    Records(commands::records::Arguments),
    /// Elect the preferred leaders of partitions
    Leaders(commands::leaders::Arguments),
    /// Move replicas between brokers: plan, start, watch and cancel a reassignment
    Reassign(commands::reassign::Arguments),
    /// List transactions, and find and abort hanging ones
    Transaction(commands::transaction::Arguments),
    /// List, add and remove ACLs
    Acl(Box<commands::acl::Arguments>),
    /// Describe and change client quotas
    Quota(commands::quota::Arguments),
    /// Describe and change the configs of topics, brokers and groups
    Config(commands::config::Arguments),
    /// Describe, upgrade and downgrade feature levels, such as group.version
    Features(commands::features::Arguments),
    /// List, create and delete SCRAM users, also without a running server
    User(commands::user::Arguments),
    /// Send the lines of standard input to a topic
    Produce(Box<commands::produce::Arguments>),
    /// Print a topic's records, within a hard memory limit
    Consume(commands::consume::Arguments),
    /// Benchmark produce and fetch throughput of weir or Kafka
    Bench(commands::bench::Arguments),
    /// Inspect and verify the files in a log directory
    #[cfg(feature = "broker")]
    Log(commands::log::Arguments),
    /// Generate shell completions or man pages
    Generate(commands::generate::Arguments),
    /// Start a node from the variables, files and volumes of a Kafka image; for the scripts of weir's images
    #[cfg(feature = "broker")]
    #[command(hide = true)]
    Image(commands::image::Arguments),
}

/// Replaces the terminal control characters in `message`, because it may contain untrusted file names.
fn harmless(message: &str) -> String {
    message.split('\n').map(weir_doctor::terminal::plain).collect::<Vec<_>>().join("\n")
}

fn parse_arguments() -> Arguments {
    let parsed = Arguments::try_parse().or_else(|error| {
        action_forms::translate(Arguments::command(), std::env::args_os().collect())
            .map_or(Err(error), Arguments::try_parse_from)
    });
    parsed.unwrap_or_else(|error| {
        let typed = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        usage::with_tips(error, Arguments::command(), &Vec::from_iter(typed)).exit()
    })
}

fn main() -> ExitCode {
    weir_budget::set_allocator_purge(allocator::purge);
    weir_budget::batch_counts();
    let outcome = match parse_arguments().command {
        #[cfg(feature = "broker")]
        Command::Server(arguments) => commands::server::run(&arguments),
        #[cfg(feature = "broker")]
        Command::Image(arguments) => Ok(commands::image::run(&arguments)),
        #[cfg(feature = "broker")]
        Command::Backup(arguments) => commands::backup::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Plan(arguments) => commands::plan::run(&arguments),
        #[cfg(feature = "broker")]
        Command::Demo(arguments) => commands::demo::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Produce(arguments) => commands::produce::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Consume(arguments) => commands::consume::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Bench(arguments) => commands::bench::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Cluster(arguments) => commands::cluster::run(&arguments),
        Command::Topic(arguments) => commands::topic::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Group(arguments) => commands::group::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Records(arguments) => commands::records::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Leaders(arguments) => commands::leaders::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Reassign(arguments) => commands::reassign::run(&arguments),
        Command::Transaction(arguments) => commands::transaction::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Acl(arguments) => commands::acl::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Quota(arguments) => commands::quota::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Config(arguments) => commands::config::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Features(arguments) => commands::features::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::User(arguments) => commands::user::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Doctor(arguments) => commands::doctor::run(&arguments),
        Command::Generate(arguments) => {
            commands::generate::run(&arguments, Arguments::command()).map(|()| ExitCode::SUCCESS)
        }
        #[cfg(feature = "broker")]
        Command::Log(arguments) => commands::log::run(&arguments).map(|()| ExitCode::SUCCESS),
    };
    match outcome {
        Ok(code) => code,
        Err(message) => {
            let message = commands::connection::with_address_advice(message);
            // If the error message cannot be written to standard error, only the exit code reports the failure.
            let _ = writeln!(std::io::stderr(), "weir: {}", harmless(&message));
            ExitCode::FAILURE
        }
    }
}
