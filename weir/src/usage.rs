//! Tips for invalid arguments, which suggest what the user probably meant.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};
use weir_metadata::properties::{Scope, lookup};

use crate::action_forms::action_flags;

/// Flags that skip a confirmation or a dry run. A typing mistake must not lead to them.
const NEVER_SUGGESTED: [&str; 2] = ["--force", "--execute"];

/// Commands that exist only with the `broker` feature.
const BROKER_COMMANDS: [&str; 3] = ["server", "demo", "log"];

/// Improves the tips of `error`. `typed` has the arguments after the program's name.
pub(crate) fn with_tips(mut error: Error, mut program: Command, typed: &[String]) -> Error {
    program.build();
    let command = typed.first().map_or("", String::as_str);
    // The innermost subcommand that the arguments name, as a word or as a flag.
    let declared = typed
        .iter()
        .fold(&program, |outer, word| outer.find_subcommand(word.trim_start_matches('-')).unwrap_or(outer));
    if error.kind() == ErrorKind::UnknownArgument {
        remove_dangerous_tips(&mut error, declared);
    }
    let tip = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::InvalidSubcommand, _)
            if BROKER_COMMANDS.contains(&command) && !cfg!(feature = "broker") =>
        {
            Some("this binary was built without the broker".to_owned())
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(argument))) => {
            let has_similar = error.get(ContextKind::SuggestedArg).is_some();
            let tip = match command {
                "server" | "plan" => property_tip(argument, has_similar),
                _ => (other_tools_tip(command, argument).map(str::to_owned))
                    .or_else(|| word_tip(declared, argument, typed))
                    .or_else(|| prefix_tip(declared, argument)),
            };
            // clap suggests passing an unknown option as a file name, which nobody means.
            if error.get(ContextKind::Suggested).is_some_and(|it| it.to_string().contains("as a value")) {
                error.remove(ContextKind::Suggested);
            }
            tip
        }
        (ErrorKind::InvalidValue, Some(ContextValue::String(flag)))
            if flag.starts_with("--entity-type") && command == "config" =>
        {
            error
                .get(ContextKind::InvalidValue)
                .and_then(|kind| other_tools_tip(command, &kind.to_string()))
                .map(str::to_owned)
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedValue);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// clap suggests a similar flag in a tip, and also adds it to the usage line.
fn remove_dangerous_tips(error: &mut Error, declared: &Command) {
    let is_dangerous =
        |value: &ContextValue| NEVER_SUGGESTED.iter().any(|flag| value.to_string().contains(flag));
    for kind in [ContextKind::SuggestedArg, ContextKind::Suggested] {
        if error.get(kind).is_some_and(is_dangerous) {
            error.remove(kind);
        }
    }
    if error.get(ContextKind::Usage).is_some_and(is_dangerous) {
        error.insert(ContextKind::Usage, ContextValue::StyledStr(declared.clone().render_usage()));
    }
}

/// A tip for the beginning of several flags, such as `--before`.
fn prefix_tip(declared: &Command, argument: &str) -> Option<String> {
    let visible = declared.get_arguments().filter(|flag| !flag.is_hide_set());
    let mut flags = Vec::from_iter(visible.filter_map(|flag| Some(format!("--{}", flag.get_long()?))));
    flags.retain(|flag| flag.starts_with(argument) && !NEVER_SUGGESTED.contains(&&**flag));
    (argument.len() > 2 && flags.len() > 1).then(|| format!("write {}", flags.join(" or ")))
}

/// A tip for a word that a command with action flags does not take.
fn word_tip(declared: &Command, argument: &str, typed: &[String]) -> Option<String> {
    let actions = Vec::from_iter(action_flags(declared));
    if argument.starts_with('-') || actions.is_empty() {
        return None;
    }
    if typed.iter().any(|word| actions.contains(&word.trim_start_matches('-'))) {
        let tip =
            "give each resource, principal and operation its own flag, as in: weir acl list --topic orders";
        return (declared.get_name() == "acl").then(|| tip.to_owned());
    }
    // clap finds the similar action if the word is given as a flag.
    let as_flag = declared.clone().try_get_matches_from([declared.get_name(), &format!("--{argument}")]);
    let similar = as_flag.err().and_then(|error| Some(error.get(ContextKind::SuggestedArg)?.to_string()));
    Some(match actions.iter().find(|action| similar.as_deref() == Some(&format!("--{action}"))) {
        Some(action) => format!("a similar action exists: '{action}'"),
        None => format!("begin with one of the actions: {}", actions.join(", ")),
    })
}

/// What replaces an argument of kcat, of rpk or of Kafka's tools.
fn other_tools_tip(command: &str, argument: &str) -> Option<&'static str> {
    Some(match (command, argument) {
        ("consume" | "produce", "-F") => "name a file of client properties with --command-config",
        ("consume" | "produce", "-1") => "omit -p to use all partitions",
        ("consume", "-f") => {
            "there are no format strings; use --property print.offset=true and the like, or --format json"
        }
        ("consume", "-Z") => {
            "null is printed as \"null\"; for kcat's text, write --property null.literal=NULL"
        }
        ("consume", "--formatter" | "--formatter-config") => {
            "Java formatters cannot run here; the output is that of Kafka's default one, which --property configures"
        }
        ("consume", "-s" | "--key-deserializer" | "--value-deserializer") => {
            "keys and values are printed as they are; --format json prints binary data as base64"
        }
        ("consume" | "group", "-g") => "name the group with -G",
        ("consume", "-n" | "--num") => "limit the number of records with --max-messages",
        ("consume", "--read-committed") => "that is the default, which --isolation-level changes",
        ("consume", "-r" | "--regex") => "give the pattern with --include",
        ("produce", "--line-reader" | "--reader-config") => {
            "Java readers cannot run here; the input is that of Kafka's default one, which --property configures"
        }
        ("produce", _) if argument == "-l" || !argument.starts_with('-') => {
            crate::commands::produce::ONE_TOPIC
        }
        ("topic", "consume") => "to consume, run `weir consume TOPIC`",
        ("topic", "produce") => "to produce, run `weir produce TOPIC`",
        ("topic", "-p") => "give the number of partitions with --partitions",
        ("topic", "-r" | "--replicas") => "give the number of replicas with --replication-factor",
        ("topic", "-c" | "--topic-config") => "set a config with --config NAME=VALUE",
        ("topic", "add-partitions") => "run `weir topic alter TOPIC --partitions TOTAL`",
        ("topic", "alter-config") => "run `weir config alter TOPIC --add-config NAME=VALUE`",
        ("topic", "trim" | "trim-prefix" | "delete-records" | "--delete-records") => {
            "to delete old records, run `weir records delete TOPIC`"
        }
        ("group", "seek" | "--to") => {
            "run `weir group reset-offsets GROUP --all-topics` with --to-earliest, --to-latest or --to-datetime"
        }
        ("group", "lag") => "run `weir group describe GROUP`, which shows the lag",
        ("group", "offset-delete") => "run `weir group delete-offsets GROUP --topic TOPIC`",
        ("quota", "--entity-type" | "--entity-name" | "--entity-default") => {
            "name the entity with --user NAME, --client ID or --ip ADDRESS, or the default one with --user-defaults, \
             --client-defaults or --ip-defaults"
        }
        ("records", "--offset-json-file" | "--offset" | "-o") => {
            "name the topic, and give the offset with --before-offset"
        }
        ("reassign", "--topics-to-move-json-file") => "name the topics as words, or none to move all",
        ("reassign", "--brokers") => "list the brokers' ids with --broker-list",
        ("transaction", "--broker-id") => "omit it, because the leaders of all partitions are asked",
        (_, "--brokers") => "name the bootstrap servers with -b",
        ("config", "users" | "user" | "--user" | "--user-defaults") => {
            "use `weir user` for SCRAM credentials, and `weir quota` for quotas"
        }
        (
            "config",
            "clients" | "client" | "ips" | "ip" | "--client" | "--client-defaults" | "--ip" | "--ip-defaults",
        ) => "use `weir quota` for quotas",
        (_, "-C") => "to consume, run `weir consume`",
        (_, "-P") => "to produce, run `weir produce`",
        (_, "-L") => "to list topics and partitions, run `weir topic --describe`",
        _ => return None,
    })
}

/// A tip for an unknown option that may mean a property. `has_similar` says whether clap knows an option with
/// a similar name.
fn property_tip(argument: &str, has_similar: bool) -> Option<String> {
    let name =
        argument.trim_start_matches('-').split('=').next().unwrap_or_default().replace(['-', '_'], ".");
    let setting = match name.as_str() {
        "c" | "f" | "config" | "config.file" | "file" | "properties" => {
            return Some(
                "name the properties file without an option: weir server server.properties".to_owned(),
            );
        }
        "d" | "daemon" => {
            return Some("weir runs in the foreground; the package has a systemd unit".to_owned());
        }
        "p" | "port" | "host" | "listen" | "bind" => "listeners=PLAINTEXT://127.0.0.1:9092".to_owned(),
        "m" | "memory" | "budget" | "heap" => "memory.budget.bytes=256MiB".to_owned(),
        "data" | "dir" | "data.dir" => "log.dirs=DIR".to_owned(),
        name if lookup(Scope::Broker, name).is_some() => format!("{name}=VALUE"),
        _ if has_similar => return None,
        _ => "KEY=VALUE".to_owned(),
    };
    Some(format!("to set a property, write --override {setting}"))
}
